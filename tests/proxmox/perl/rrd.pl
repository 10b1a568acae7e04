# Statistics in files, as the web interface draws them.

use strict;
use warnings;

use TestHost;

use POSIX ();
use RRDs;
use Time::HiRes;

use PVE::Cluster;
use PVE::INotify;
use PVE::RRD;
use PVE::pvecfg;

use Report;

my ($guest, $socket) = @ARGV;
my $node = PVE::INotify::nodename();
my $directory = '/var/lib/rrdcached/db';

# Files begin at midnight, so no sample may be older than that.
my ($seconds, $minutes, $hours) = localtime();
my $midnight = time() - $seconds - 60 * $minutes - 3600 * $hours;
my $begin = 60 * POSIX::ceil(List::Util::max($midnight + 60, time() - 600) / 60);
my @times = map { $begin + 60 * $_ } 0 .. 4;

my @daemon = $socket ? ('--daemon', "unix:$socket") : ();

# Each release has its own files, and accepts the samples of both.
my ($nodes, $guests, $storages) = PVE::pvecfg::release() < 9
    ? qw(pve2-node pve2-vm pve2-storage)
    : qw(pve-node-9.0 pve-vm-9.0 pve-storage-9.0);
my @names = ("$nodes/node$guest", "$guests/$guest", "$guests/8$guest", "$storages/$node/store$guest");

# Waits until the sample of this time is in all files: samples that come faster than they are
# written may be dropped.
sub await_written {
    my ($time) = @_;
    for my $file (map { "$directory/$_" } @names) {
        for (1 .. 200) {
            RRDs::flushcached(@daemon, $file) if $socket;
            last if (RRDs::last($file) // 0) == $time;
            Time::HiRes::sleep(0.05);
        }
    }
}

for my $index (0 .. $#times) {
    my ($time, $traffic) = ($times[$index], 6000 * $index);
    PVE::Cluster::broadcast_rrd("pve-node-9.0/node$guest",
        "1000:c:$time:0.5:8:0.25:0:100:50:0:0:10:5:$traffic:0:60:0:0:0:0:0:0");
    PVE::Cluster::broadcast_rrd("pve-vm-9.0/$guest",
        "60:web:running:0:$time:2:0.5:1000:500:10:0:$traffic:0:0:0:5:0:0:0:0:0:0");
    PVE::Cluster::broadcast_rrd("pve2.3-vm/8$guest",
        "60:old:running:0:$time:2:0.5:1000:500:10:0:$traffic:0:0:0");
    PVE::Cluster::broadcast_rrd("pve-storage-9.0/$node/store$guest", "$time:1000:10");
    await_written($time);
}

# Returns the averages of the last full minute by name.
sub averages {
    my ($name) = @_;
    my $file = "$directory/$name";
    my ($start, $step, $names, $rows) =
        RRDs::fetch($file, 'AVERAGE', '-s', $times[-2], '-e', $times[-2], '-r', 60, @daemon);
    die RRDs::error() . "\n" if RRDs::error();
    my %average;
    @average{@$names} = map { defined ? $_ + 0 : undef } $rows->[0]->@*;
    return [$step, \%average];
}

# Returns the columns and archives of a file, in their order.
sub layout {
    my ($name) = @_;
    my $info = RRDs::info("$directory/$name");
    my (@columns, @archives);
    for my $column (map { /^ds\[(\w+)\]\.type$/ } keys %$info) {
        my ($index, $type, $heartbeat, $least) =
            map { $info->{"ds[$column].$_"} } qw(index type minimal_heartbeat min);
        $columns[$index] = "$column $type $heartbeat $least";
    }
    for my $index (map { /^rra\[(\d+)\]\.cf$/ } keys %$info) {
        my ($function, $steps, $rows, $known) =
            map { $info->{"rra[$index].$_"} } qw(cf pdp_per_row rows xff);
        $archives[$index] = "$function $steps x $rows $known";
    }
    return [$info->{step}, \@columns, \@archives];
}

for my $name (@names) {
    report("averages of $name", sub { averages($name) });
    report('layout', sub { layout($name) });
    report('size and mode', sub { [(stat("$directory/$name"))[7], sprintf('%o', (stat(_))[2])] });
}
report('data for a graph', sub {
    my $rows = PVE::RRD::create_rrd_data("$guests/$guest", 'hour', 'AVERAGE');
    return @$rows > 0 ? 1 : 0;
});
