# Clients while the daemon restarts: one holds a lock, one asks all the time, one starts meanwhile.

use strict;
use warnings;

use TestHost;

use Time::HiRes;

use PVE::Cluster;

use Report;

my ($ready, $restarted) = ('/run/stack-ready', '/run/stack-restarted');
my ($connected, $flag) = ('/run/stack-connected', '/run/pve-cluster/cfs-restart-flag');

# Waits until one of the files is there.
sub await {
    my (@files) = @_;
    Time::HiRes::sleep(0.02) while !grep { -e } @files;
}

# Starts a process that returns a number, which is its exit status.
sub start {
    my ($code) = @_;
    my $pid = fork() // die "cannot fork: $!\n";
    POSIX::_exit($code->()) if !$pid;
    return $pid;
}

sub result {
    my ($pid) = @_;
    waitpid($pid, 0);
    return $? >> 8;
}

sub update_fails {
    return 0 if eval { PVE::Cluster::cfs_update(1); 1 };
    print STDERR $@;
    return 1;
}

# It must not have a connection before the restart.
my $late = start(sub {
    await($ready);
    await($flag, $restarted);
    return update_fails();
});
PVE::Cluster::cfs_update(1);
PVE::Tools::file_set_contents('/etc/pve/datacenter.cfg', "keyboard: de\n");
my $asking = start(sub {
    my $failed = update_fails();
    open(my $file, '>', $connected) or die "$connected: $!\n";
    while (!-e $restarted) {
        $failed += update_fails();
        Time::HiRes::sleep(0.01);
    }
    return $failed;
});
# A first connection that overlaps the shutdown can miss the flag, and then does not wait.
await($connected);
report('a lock held over the restart', sub {
    PVE::Cluster::cfs_lock_storage('store', 10, sub {
        open(my $file, '>', $ready) or die "$ready: $!\n";
        await($restarted);
        PVE::Cluster::cfs_update(1);
        return PVE::Cluster::get_config('datacenter.cfg');
    }) // die $@;
});
report('failed updates of a connected client', sub { result($asking) });
report('failed updates of a new client', sub { result($late) });
report('locks left', sub { [glob('/etc/pve/priv/lock/*')] });
# The daemon removes the flag only after it has begun to answer.
my $end = time() + 10;
Time::HiRes::sleep(0.02) while -e $flag && time() < $end;
report('flag left', sub { -e $flag ? 1 : 0 });
