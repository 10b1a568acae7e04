# Gives a new test host the commands of its side of the comparison: host.pl KIND PMXCFS PVECM

use strict;
use warnings;

use TestHost;

use File::Basename qw(dirname);

my ($kind, $pmxcfs, $pvecm) = @ARGV;
my $layer = '/run/test-host-bin';

sub script {
    my ($name, $text) = @_;
    TestHost::write_file("$layer/$name", "#!/bin/sh\n$text\n");
    chmod(0755, "$layer/$name") or die "$name: $!\n";
}

TestHost::set_kind($kind);
mkdir($layer) or die "$layer: $!\n";
unlink('/etc/pmxcfs.conf', '/etc/pmxcfs.plain');

# No service runs here that a command could reload.
script('systemctl', 'case "$*" in *is-active*) exit 3 ;; *ActiveState*) echo ActiveState=inactive ;; esac');
if ($kind eq 'original') {
    script('pvecm', "PERL5LIB='$ENV{PERL5LIB}' exec perl '" . dirname(__FILE__) . "/pvecm.pl' \"\$@\"");
} else {
    for (['pmxcfs', $pmxcfs], ['pvecm', $pvecm]) {
        my ($name, $program) = @$_;
        $program eq "/usr/bin/$name" or symlink($program, "$layer/$name") or die "$name: $!\n";
    }
}

# Our programs recognize Proxmox VE by this file. In an overlay, the device 0:0 hides a name.
if ($kind eq 'debian') {
    system('mknod', "$layer/pveproxy", qw(c 0 0)) == 0 or die "cannot hide pveproxy\n";
} else {
    script('pveproxy', 'exit 1');
}
system(qw(mount -t overlay overlay -o), "lowerdir=$layer:/usr/bin", '/usr/bin') == 0 or die "cannot change /usr/bin\n";
