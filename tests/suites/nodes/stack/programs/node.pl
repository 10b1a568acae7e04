# Creates the directories, the key and dpkg's entry that the installation of a node creates.

use strict;
use warnings;

use PVE::Cluster;
use PVE::Cluster::Setup;
use PVE::INotify;
use PVE::pvecfg;

use Report;

# The daemon asks dpkg for the release, and these modules may come from a directory.
if (system('dpkg-query --show pve-cluster >/dev/null 2>&1')) {
    open(my $status, '>>', '/var/lib/dpkg/status') or die "dpkg: $!\n";
    print $status "\nPackage: pve-cluster\nStatus: install ok installed\nArchitecture: amd64\n",
        "Maintainer: none <none\@localhost>\nDescription: none\nVersion: ", PVE::pvecfg::version(), "\n";
    close($status) or die "dpkg: $!\n";
}

PVE::Cluster::cfs_update(1);
report('directories of the node', sub { PVE::Cluster::Setup::gen_local_dirs(PVE::INotify::nodename()); 1 });
report('directories of observed files', sub { PVE::Cluster::prepare_observed_file_basedirs(); 1 });
report('key for tickets', sub { PVE::Cluster::Setup::gen_auth_key(); 1 });
