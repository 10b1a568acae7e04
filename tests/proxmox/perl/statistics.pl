# One round of the service that measures this node and tells the others.

use strict;
use warnings;

use TestHost;

use PVE::Cluster;
use PVE::INotify;
use PVE::RPCEnvironment;
use PVE::Service::pvestatd;

use Report;

my $node = PVE::INotify::nodename();
my @complaints;
{
    no warnings 'redefine';
    *PVE::Service::pvestatd::syslog = sub { push @complaints, join(' ', @_) };
    # Asks QEMU, which is not needed for anything here.
    *PVE::Service::pvestatd::update_supported_cpuflags = sub { };
}
PVE::RPCEnvironment->init('priv');
PVE::Tools::file_set_contents('/etc/pve/local/qemu-server/100.conf', "name: web\nmemory: 1024\n");

# It uses the new names of statistics as soon as their directory exists.
mkdir("/var/lib/rrdcached/db/$_") for qw(pve-node-9.0 pve-vm-9.0 pve-storage-9.0);
for my $round (1, 2) {
    PVE::Cluster::cfs_update(1);
    # The rest of a round configures multipath devices and control groups, which test hosts share with the machine.
    my @arguments = (PVE::Cluster::cfs_read_file('status.cfg'), {});
    PVE::Service::pvestatd->can("update_${_}_status")->(@arguments) for qw(node qemu storage);
}
PVE::Cluster::cfs_update(1);
report('complaints', sub { \@complaints });
my $statistics = PVE::Cluster::rrd_dump();
report('columns', sub { return { map { $_ => scalar($statistics->{$_}->@*) } keys %$statistics } });
report('static-info', sub {
    [sort keys JSON::decode_json(PVE::Cluster::get_node_kv('static-info')->{$node})->%*];
});
