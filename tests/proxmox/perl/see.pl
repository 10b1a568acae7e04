# Prints what a node knows of the others after a round of tell.pl and measure.pl.

use strict;
use warnings;

use TestHost;

use PVE::Cluster;

use Report;

my ($round) = @ARGV;

# Each node sends its statistics last.
eventually(sub {
    my $statistics = PVE::IPCC::ipcc_send_rec(10);
    return 3 == (() = $statistics =~ m!^pve[^/]*-vm[^/]*/\d+:$round:!mg);
});
PVE::Cluster::cfs_update(1);
my $info = PVE::Cluster::get_clinfo();
report('cluster', sub { [$info->{cluster}->@{qw(name nodes quorate)}] });
report('members', sub { $info->{nodelist} });
report('keys', sub { PVE::Cluster::get_node_kv('static-info') });
report('tasks', sub { [sort map { $_->{upid} } PVE::Cluster::get_tasklist()->@*] });
report('log', sub {
    my $entries = JSON::decode_json(PVE::Cluster::get_cluster_log('', 1000))->{data};
    return [sort map { "$_->{node} $_->{user} $_->{msg}" } grep { $_->{tag} eq 'stack-test' } @$entries];
});
report('log of a user', sub {
    my $entries = JSON::decode_json(PVE::Cluster::get_cluster_log('user-2@pam', 1000))->{data};
    return [sort map { $_->{msg} } @$entries];
});
my $statistics = PVE::Cluster::rrd_dump();
report('statistics', sub { return { map { $_ => $statistics->{$_}->[0] } keys %$statistics } });
report('guests', sub {
    my $guests = PVE::Cluster::get_vmlist()->{ids};
    return { map { $_ => $guests->{$_}->@{qw(node)} } keys %$guests };
});
report('tags', sub { PVE::Cluster::get_guest_config_properties(['tags']) });
