# Gives a test host what the packages of Proxmox VE leave outside /etc/pve, since the modules may come from a directory.

use strict;
use warnings;

use TestHost;

use File::Path qw(make_path);

use PVE::pvecfg;

# The machine's own statistics would count as those of the test.
make_path('/var/lib/rrdcached');
system(qw(mount -t tmpfs -o size=16g tmpfs /var/lib/rrdcached)) == 0 or die "cannot hide /var/lib/rrdcached\n";
make_path(map { "/var/lib/rrdcached/$_" } qw(db journal));

# Our programs ask dpkg for the release.
my $status = '/var/lib/dpkg/status';
my @entries = split(/^\n/m, TestHost::read_file($status));
my $is_own = sub { /^Package: pve-cluster$/m };
if (TestHost::kind() eq 'debian') {
    @entries = grep { !$is_own->() } @entries;
} elsif (!grep { $is_own->() } @entries) {
    push @entries, "Package: pve-cluster\nStatus: install ok installed\nArchitecture: all\n"
        . "Maintainer: none <none\@localhost>\nDescription: none\nVersion: " . PVE::pvecfg::version() . "\n";
}
TestHost::write_file($status, join("\n", @entries));
