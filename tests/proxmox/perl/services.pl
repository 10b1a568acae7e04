# Runs the regular rounds of a node's services: statistics, firewall, scheduler, and the web interface
# in one open browser. The HA manager is a program of its own.

use strict;
use warnings;

use TestHost;

use PVE::API2::Cluster;
use PVE::API2::Replication;
use PVE::Cluster;
use PVE::Firewall;
use PVE::Jobs;
use PVE::RPCEnvironment;
use PVE::Service::pvestatd;

{
    no warnings 'redefine';
    # Asks QEMU, which is not needed for anything here.
    *PVE::Service::pvestatd::update_supported_cpuflags = sub { };
}
PVE::RPCEnvironment->setup_default_cli_env();
mkdir('/var/lib/pve-manager');
PVE::Jobs::setup_dirs();

my %rounds = (
    statistics => [10, \&PVE::Service::pvestatd::update_status],
    firewall => [10, sub {
        PVE::Firewall::load_hostfw_conf(PVE::Firewall::load_clusterfw_conf());
        PVE::Firewall::read_local_vm_config();
    }],
    replication => [60, sub { PVE::API2::Replication::run_jobs(undef, sub { }, 0, 1) }],
    jobs => [60, sub { PVE::Jobs::run_jobs(0) }],
    browser => [4, sub { PVE::API2::Cluster->$_({}) for qw(resources tasks log) }],
);
for my $name (sort keys %rounds) {
    my $pid = fork() // die "cannot fork: $!\n";
    next if $pid;
    my ($seconds, $round) = $rounds{$name}->@*;
    while (1) {
        PVE::Cluster::cfs_update(1);
        eval { $round->(); 1 } or print STDERR "$name: $@";
        sleep($seconds);
    }
}
1 while wait() > 0;
