# Prints what is compared: versions.pl ORIGINAL OURS

use strict;
use warnings;

use TestHost;

use PVE::Cluster;
use PVE::pvecfg;

my ($original, $ours) = @ARGV;

# Only ours has this option.
sub version {
    my ($daemon) = @_;
    my $printed = qx(\Q$daemon\E --version 2>&1) // die "cannot run $daemon: $!\n";
    die "cannot run $daemon: $printed" if $? >> 8 == 126 || $? >> 8 == 127;
    return $? ? undef : $printed =~ s/\n.*//sr;
}

die "$original is not the C daemon, but one of ours: set PMXCFS_PEER_BIN to the C daemon\n" if version($original);
my $version = version($ours) // die "$ours is not our daemon: unset PMXCFS_BIN\n";
print 'Proxmox VE ', PVE::pvecfg::version(), " on $original, and on $ours ($version)\n";
