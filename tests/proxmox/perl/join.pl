# Whether a node on which Proxmox VE has just been installed passes the checks that a join makes on that node.

use strict;
use warnings;

use TestHost;

use PVE::Cluster;
use PVE::Cluster::Setup;

use Report;
use Side;

sub may_join {
    PVE::Cluster::cfs_update(1);
    my $address = PVE::Cluster::remote_node_ip('n1');
    return eval { PVE::Cluster::Setup::assert_joinable($address, {}, 0); 'yes' } // 'no' if is_original();
    # Ours turns to the member after the checks on this node. That host of the lab's network does not exist.
    my $member = $address =~ s/1$/2/r;
    my (undef, $printed) = command(qw(pvecm add --use_ssh), $member);
    return 'no' if $printed =~ /Check if node may join/;
    return $printed =~ /connect to host \Q$member\E/ ? 'yes' : die $printed =~ s/.*\n(?=.)//gr;
}

PVE::Cluster::cfs_update(1);
create_short_keys();
PVE::Cluster::Setup::updatecerts_and_ssh(0, 1);
report('a new node may join', \&may_join);
TestHost::write_file('/etc/pve/qemu-server/100.conf', "name: web\n");
report('a node with a guest may join', \&may_join);
