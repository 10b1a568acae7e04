# The lists of many guests, which do not fit into one message: large.pl GUESTS

use strict;
use warnings;

use TestHost;

use Digest::SHA qw(sha256_hex);

use PVE::API2::Cluster;
use PVE::Cluster;
use PVE::RPCEnvironment;

use Report;

my ($count) = @ARGV;
my @vmids = map { 100_000 + $_ } 1 .. $count;
my $json = JSON->new->canonical;

# Each guest would get a file of more than a megabyte.
system(qw(mount -o remount,ro /var/lib/rrdcached)) == 0 or die "cannot protect /var/lib/rrdcached\n";

sub digest {
    my ($entries) = @_;
    return [scalar(ref($entries) eq 'HASH' ? keys %$entries : @$entries), sha256_hex($json->encode($entries))];
}

# Runs the code for each guest, in several processes, since each call mostly waits.
sub for_each_guest {
    my ($code) = @_;
    my @workers = map {
        my $share = $_;
        my $pid = fork() // die "cannot fork: $!\n";
        if (!$pid) {
            eval { $code->($_) for grep { $_ % 8 == $share } @vmids; 1 } or print STDERR $@;
            POSIX::_exit($@ ? 1 : 0);
        }
        $pid;
    } 0 .. 7;
    waitpid($_, 0) && !$? or die "a worker has failed\n" for @workers;
}

for_each_guest(sub {
    my ($vmid) = @_;
    my $meta = sprintf('creation-qemu=10.1.2,ctime=1799496659,rtime=1799496659351,uid=%s', 'a' x 14 . $vmid =~ tr/0189/bcde/r);
    my $text = "name: guest-$vmid\nmemory: 512\nmeta: $meta\ntags: web;team-$vmid\n" . ($vmid % 100 ? '' : "lock: backup\n");
    TestHost::write_file("/etc/pve/nodes/n1/qemu-server/$vmid.conf", $text);
});
my $sending = time();
# The time in the samples is fixed, so that both sides send the same.
for_each_guest(sub {
    my ($vmid) = @_;
    my @numbers = map { $vmid * 7919 + $_ } 1 .. 9;
    PVE::Cluster::broadcast_rrd("pve-vm-9.0/$vmid",
        join(':', 86_400, "guest-$vmid", 'running', 0, 1_700_000_000, 4, "0.0123456789$vmid", @numbers, (0.25) x 6));
});

sub lists {
    my ($caller) = @_;
    report("$caller: guests", sub {
        PVE::Cluster::cfs_update(1);
        my $guests = PVE::Cluster::get_vmlist()->{ids};
        return digest({ map { $_ => [$guests->{$_}->@{qw(node type)}, $guests->{$_}->{version} ? 1 : 0] } keys %$guests });
    });
    report("$caller: properties", sub { digest(PVE::Cluster::get_guest_config_properties([qw(lock tags meta)])) });
    report("$caller: one property", sub { digest(PVE::Cluster::get_guest_config_property('meta')) });
    report("$caller: statistics", sub { digest([sort split(/[\n\0]+/, PVE::IPCC::ipcc_send_rec(10) // die "$!\n")]) });
}

as_www_data(sub { lists('www-data') });
lists('root');
PVE::RPCEnvironment->setup_default_cli_env();
report('/cluster/resources', sub {
    digest([sort { $a->{vmid} <=> $b->{vmid} } PVE::API2::Cluster->resources({ type => 'vm' })->@*]);
});
die "the samples have expired meanwhile: this machine is too busy for $count guests\n" if time() - $sending > 290;
report('.vmlist', sub { scalar(keys JSON::decode_json(TestHost::read_file('/etc/pve/.vmlist'))->{ids}->%*) });
