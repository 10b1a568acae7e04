# Locks of files, storages and domains, and those of the HA manager.

use strict;
use warnings;

use TestHost;

use PVE::Cluster;
use PVE::HA::Env::PVE2;

use Report;

sub held { return [map { s!.*/!!r } sort glob('/etc/pve/priv/lock/*')]; }

sub lock_storage {
    my ($seconds, $code) = @_;
    my $result = PVE::Cluster::cfs_lock_storage('store', $seconds, $code);
    die $@ if $@;
    return $result;
}

# Starts a process that holds the lock of the storage until it is told to end, or killed.
sub holder {
    pipe(my $ready, my $is_ready) or die "pipe: $!\n";
    pipe(my $end, my $is_end) or die "pipe: $!\n";
    my $pid = fork() // die "cannot fork: $!\n";
    if (!$pid) {
        close($is_end);
        lock_storage(10, sub { syswrite($is_ready, 'x'); sysread($end, my $byte, 1); });
        POSIX::_exit(0);
    }
    close($is_ready);
    sysread($ready, my $byte, 1) or die "the holder has no lock\n";
    return ($pid, $is_end);
}

PVE::Cluster::cfs_update(1);
report('result under a lock', sub { lock_storage(10, sub { 'done' }) });
report('locks inside each other', sub {
    lock_storage(10, sub {
        PVE::Cluster::cfs_lock_domain('ha', 10, sub {
            PVE::Cluster::cfs_lock_firewall('cluster', 10, sub {
                PVE::Cluster::cfs_lock_acme('default', 10, sub {
                    PVE::Cluster::cfs_lock_authkey(10, \&held);
                });
            });
        });
    });
});
report('left afterwards', \&held);

my ($pid, $end) = holder();
report('a held lock', sub { lock_storage(2, sub { 'mine' }) });
report('still held', \&held);
close($end);
waitpid($pid, 0);
report('a released lock', sub { lock_storage(2, sub { 'mine' }) });

($pid, $end) = holder();
kill('KILL', $pid);
waitpid($pid, 0);
report('the lock of a killed process', sub { lock_storage(2, sub { 'mine' }) });
report('stays', \&held);
rmdir('/etc/pve/priv/lock/storage-store') or die "rmdir: $!\n";

my $ha = PVE::HA::Env::PVE2->new('any');
report('lock of the HA master', sub { $ha->get_ha_manager_lock() });
report('taken again by its holder', sub { $ha->get_ha_manager_lock() });
in_child(sub {
    # A process that has just started has never held the lock.
    my $ask = 'print "another process\t", PVE::HA::Env::PVE2->new("any")->get_ha_manager_lock(), "\n"';
    exec($^X, '-MPVE::HA::Env::PVE2', '-e', $ask);
});
report('released', sub { $ha->release_ha_manager_lock() ? 1 : 0 });
report('left in the end', \&held);
