# Tells the other nodes what the services of a node tell them when something changes. The number
# makes it different from what the node told before.

use strict;
use warnings;

use TestHost;

use PVE::Cluster;
use PVE::INotify;
use PVE::SafeSyslog;

my ($number) = @ARGV;
my $node = PVE::INotify::nodename();
my ($id) = $node =~ /(\d+)$/;
my $vmid = 100 * $id;

initlog('stack-test');
PVE::Cluster::cfs_update(1);
PVE::Cluster::broadcast_node_kv('static-info', qq({"cpus":$number}));
PVE::Cluster::broadcast_tasklist([
    { upid => "UPID:$node:$number", node => $node, pid => 7, starttime => $number, type => 'qmstart' },
]);
PVE::Cluster::log_msg('info', "user-$id\@pam", "number $number of $node");
PVE::Tools::file_set_contents("/etc/pve/local/qemu-server/$vmid.conf", "name: g$vmid\ntags: t$number\n");
