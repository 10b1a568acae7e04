# The files that the daemon observes. The list is that of the running daemon.

use strict;
use warnings;

use TestHost;

use File::Basename qw(dirname);
use File::Path qw(make_path);

use PVE::Cluster;
use PVE::Cluster::IPCConst;

use Report;

sub counters {
    my $all = JSON::decode_json(PVE::IPCC::ipcc_send_rec(CFS_IPC_GET_FS_VERSION));
    delete $all->@{qw(starttime kvstore)};
    return $all;
}

# Returns the counters that the code increases. A cache needs no more than that.
sub grown {
    my ($code) = @_;
    my $before = counters();
    $code->() or die "$!\n";
    my $after = counters();
    return [grep { $after->{$_} > $before->{$_} } sort keys %$after];
}

my $counters = counters();
report('.version has the same', sub {
    my $file = JSON::decode_json(TestHost::read_file('/etc/pve/.version'));
    return [grep { ($file->{$_} // -1) != $counters->{$_} } sort keys %$counters];
});
for my $name (grep { !/^(clinfo|vmlist)$/ } sort keys %$counters) {
    my $path = "/etc/pve/$name";
    make_path(dirname($path));
    report("observed file $name", sub {
        # A corosync.conf would make this node a member, and nobody can write cluster-id.
        return $counters->{$name} ? 'has a counter' : 0 if $name eq 'corosync.conf' || $name eq 'cluster-id';
        return [
            $counters->{$name},
            grown(sub { TestHost::write_file($path, "#a\n") }),
            grown(sub { TestHost::write_file("$path.new-one", "#b\n") && rename("$path.new-one", $path) }),
            grown(sub { unlink($path) }),
        ];
    });
}
report('another file', sub { grown(sub { TestHost::write_file('/etc/pve/other.cfg', "#a\n") }) });
report('a guest', sub { grown(sub { TestHost::write_file('/etc/pve/lxc/100.conf', "#a\n") }) });
