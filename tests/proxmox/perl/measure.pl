# Sends the statistics that the services of a node send every ten seconds.

use strict;
use warnings;

use TestHost;

use PVE::Cluster;
use PVE::INotify;

my ($number) = @ARGV;
my $node = PVE::INotify::nodename();
my ($id) = $node =~ /(\d+)$/;
my $time = time();
my $rest = join(':', 1 .. 19);

PVE::Cluster::broadcast_rrd("pve-node-9.0/$node", "$number:c:$time:$rest");
PVE::Cluster::broadcast_rrd("pve2.3-vm/${id}00", "$number:g$id:running:0:$time:1:2:3:4:5:6:7:8:9:10");
