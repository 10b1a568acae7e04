# What nodes tell each other: keys, tasks, log and statistics.

use strict;
use warnings;
use utf8;

use TestHost;

use PVE::Cluster;
use PVE::INotify;
use PVE::RRD;
use PVE::SafeSyslog;

use Report;

my $node = PVE::INotify::nodename();
my $own = $$;

sub counter {
    my ($key) = @_;
    PVE::Cluster::cfs_update(1);
    open(my $file, '<', '/etc/pve/.version') or die "open: $!\n";
    local $/;
    return JSON::decode_json(<$file>)->{kvstore}->{$node}->{$key};
}

PVE::Cluster::cfs_update(1);
report('key that nobody set', sub { PVE::Cluster::get_node_kv('none') });
PVE::Cluster::broadcast_node_kv('static-info', '{"cpus":8,"memory":34359738368}');
report('key', sub { PVE::Cluster::get_node_kv('static-info')->{$node} });
my $first = counter('kv/static-info');
PVE::Cluster::broadcast_node_kv('static-info', '{"cpus":9}');
report('counter grew by', sub { counter('kv/static-info') - $first });
report('key of this node', sub { PVE::Cluster::get_node_kv('static-info', $node) });
report('key of an unknown node', sub { PVE::Cluster::get_node_kv('static-info', 'other') });
PVE::Cluster::broadcast_node_kv('static-info', undef);
report('removed', sub { [PVE::Cluster::get_node_kv('static-info'), counter('kv/static-info')] });
PVE::Cluster::broadcast_node_kv('long', 'x' x 32767);
report('longest value', sub { length(PVE::Cluster::get_node_kv('long')->{$node}) });
report('too long value', sub { PVE::Cluster::broadcast_node_kv('long', 'x' x 32768) });
report('a value over the limit of the daemon', sub {
    my $sent = PVE::IPCC::ipcc_send_rec(4, pack('Z[256]', 'kv/long') . ('x' x 32769));
    return defined($sent) ? 'sent' : "$!";
});
PVE::Cluster::broadcast_node_kv('long', undef);

my @tasks = map {
    { upid => "UPID:$node:0000A1B2:00C3D4E5:6745A1B2:qmstart:$_:root\@pam:", node => $node,
        starttime => 1732616626 - $_, type => 'qmstart', id => "$_", user => 'root@pam', saved => '1',
        endtime => 1732616700, status => 'OK' }
} 100 .. 400;
PVE::Cluster::broadcast_tasklist(\@tasks);
PVE::Cluster::cfs_update(1);
report('tasks that fit', sub { scalar(PVE::Cluster::get_tasklist($node)->@*) == scalar(@tasks) ? 1 : 0 });
PVE::Cluster::broadcast_tasklist([@tasks[0 .. 1]]);
PVE::Cluster::cfs_update(1);
report('tasks', sub { PVE::Cluster::get_tasklist($node) });

initlog('stack-test');
PVE::Cluster::log_msg('info', 'root@pam', 'starting task');
PVE::Cluster::log_msg('err', 'ann@pve', qq{quotes "here", a tab\t, umlauts äöü, a sign €});
PVE::Cluster::log_msg('notice', 'ann@pve', '');
PVE::Cluster::log_msg(8, 'ann@pve', 'no such priority');
PVE::Cluster::log_msg('debug', 'root@pam', 'x' x 5000);
report('a priority by name that Perl refuses', sub { PVE::Cluster::log_msg('emerg', 'a', 'b') });
sub log_of {
    my ($user, $max) = @_;
    my $entries = JSON::decode_json(PVE::Cluster::get_cluster_log($user, $max))->{data};
    # Node and pid tell the entries of this run from older ones.
    return [
        map { [@$_{qw(node user pri)}, length($_->{msg}) > 99 ? length($_->{msg}) : $_->{msg}] }
        grep { $_->{node} eq $node && $_->{pid} == $own && $_->{tag} eq 'stack-test' } @$entries
    ];
}
report('log', sub { log_of('', 0) });
report('log of a user', sub { log_of('ann@pve', 0) });
report('newest entry of a user', sub { log_of('ann@pve', 1) });
report('log of an unknown user', sub { log_of('bob@pve', 0) });

my $now = time();
PVE::Cluster::broadcast_rrd("pve-node-9.0/$node", "1000:c:$now:0.1:8:0.2:0:100:50:0:0:10:5:1:2:60:0:0:0:0:0:0");
PVE::Cluster::broadcast_rrd('pve-vm-9.0/900', "60:web:running:0:$now:2:0.5:1000:500:10:0:1:2:3:4:5:0:0:0:0:0:0");
PVE::Cluster::broadcast_rrd('pve2.3-vm/901', "60:old:running:0:$now:2:0.5:1000:500:10:0:1:2:3:4");
PVE::Cluster::broadcast_rrd("pve-storage-9.0/$node/local", "$now:1000:10");
PVE::Cluster::broadcast_rrd('unknown/key', "$now:1");
my $statistics = PVE::Cluster::rrd_dump();
report('statistics', sub {
    my $without_time = sub { [map { defined && $_ eq $now ? 'now' : $_ } @_] };
    # Other nodes have sent some earlier.
    my @new = grep { my $key = $_; grep { $_ eq $now } $statistics->{$key}->@* } keys %$statistics;
    return { map { $_ => $without_time->($statistics->{$_}->@*) } @new };
});
as_www_data(sub {
    PVE::Cluster::cfs_update(1);
    report('www-data reads keys', sub { PVE::Cluster::get_node_kv('none') });
    report('www-data reads tasks', sub { scalar(PVE::Cluster::get_tasklist($node)->@*) });
    report('www-data reads the log', sub { scalar(log_of('ann@pve', 0)->@*) });
    report('www-data reads statistics', sub { length(PVE::IPCC::ipcc_send_rec(10)) > 200 ? 1 : 0 });
    report('www-data sets a key', sub {
        local $SIG{__WARN__} = sub { print "its warning\t$_[0]" };
        PVE::Cluster::broadcast_node_kv('a', 'b');
    });
    report('www-data logs', sub {
        my $sent = PVE::IPCC::ipcc_send_rec(7, pack('CCCZ*Z*Z*', 6, 2, 2, 'a', 'b', 'c'));
        return defined($sent) || $! == 0 ? 'sent' : "$!";
    });
});
