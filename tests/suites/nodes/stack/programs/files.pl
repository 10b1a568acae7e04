# Configuration files through the cache of the client library.

use strict;
use warnings;

use PVE::AccessControl;
use PVE::Cluster qw(cfs_read_file cfs_write_file cfs_lock_file);
use PVE::DataCenterConfig;
use PVE::Storage;

use Report;

my $file = 'datacenter.cfg';

sub keyboard { return cfs_read_file($file)->{keyboard}; }

sub set_keyboard {
    my ($value) = @_;
    cfs_lock_file($file, 10, sub {
        my $config = cfs_read_file($file);
        $config->{keyboard} = $value;
        cfs_write_file($file, $config);
    });
    die $@ if $@;
    return 1;
}

unlink("/etc/pve/$file", '/etc/pve/storage.cfg');
PVE::Cluster::cfs_update(1);
report('a missing file', sub { cfs_read_file($file) });
report('a missing file by name', sub { PVE::Cluster::get_config('no-such-file') });
report('first write', sub { set_keyboard('de') });
PVE::Cluster::cfs_update(1);
report('read back', \&keyboard);

my $before = PVE::Cluster::cfs_file_version($file);
in_child(sub { PVE::Cluster::cfs_update(1); set_keyboard('fr') });
report('another process wrote, no update yet', \&keyboard);
PVE::Cluster::cfs_update(1);
report('after the update', \&keyboard);
report('its counter grew', sub { PVE::Cluster::cfs_file_version($file) > $before ? 1 : 0 });

$before = PVE::Cluster::cfs_file_version($file);
open(my $reader, '<', "/etc/pve/$file") or die "open: $!\n";
close($reader);
PVE::Cluster::cfs_update(1);
report('reading changes no counter', sub { PVE::Cluster::cfs_file_version($file) == $before ? 1 : 0 });

unlink("/etc/pve/$file") or die "unlink: $!\n";
PVE::Cluster::cfs_update(1);
report('deleted', sub { cfs_read_file($file) });

# Two processes that count in one file under its lock lose nothing.
my @children = map {
    my $pid = fork() // die "cannot fork: $!\n";
    if (!$pid) {
        PVE::Cluster::cfs_update(1);
        for (1 .. 5) {
            cfs_lock_file($file, 30, sub {
                my $config = cfs_read_file($file);
                $config->{description} = ($config->{description} || 0) + 1;
                cfs_write_file($file, $config);
            });
            print "count: error: $@" if $@;
        }
        POSIX::_exit(0);
    }
    $pid
} 1 .. 2;
waitpid($_, 0) for @children;
PVE::Cluster::cfs_update(1);
report('counted by two processes', sub { cfs_read_file($file)->{description} });

report('an error under the lock', sub {
    cfs_lock_file($file, 10, sub { die "this went wrong\n" });
    die $@ if $@;
});
report('locks left', sub { [glob('/etc/pve/priv/lock/*')] });

# A storage with a password and one that is shared, as the API adds them.
my $storages = { ids => {
    local => { type => 'dir', path => '/var/lib/vz', content => { iso => 1, images => 1 } },
    share => { type => 'nfs', path => '/mnt/pve/share', server => '10.77.0.9', export => '/e',
        content => { images => 1 } },
} };
report('write storages', sub { cfs_write_file('storage.cfg', $storages); 1 });
PVE::Cluster::cfs_update(1);
report('storages', sub { PVE::Storage::config()->{ids} });
report('their text', sub {
    [sort map { /^\tcontent / ? () : $_ } split(/\n/, PVE::Cluster::get_config('storage.cfg'))];
});

PVE::Tools::file_set_contents('/etc/pve/priv/secret', "secret\n");
PVE::Tools::file_set_contents('/etc/pve/empty', '');
PVE::Tools::file_set_contents('/etc/pve/umlaut', "gr\x{fc}n \x{20ac}\n", undef, 1);
for my $path ('priv/secret', 'empty', 'umlaut', 'priv', 'local', '.version') {
    report("root reads $path", sub { PVE::Cluster::get_config($path) });
}
as_www_data(sub {
    PVE::Cluster::cfs_update(1);
    report('www-data reads storages', sub { [sort keys PVE::Storage::config()->{ids}->%*] });
    for my $path ('priv/secret', 'nodes/x/priv/none', 'priv', 'priv/none', 'empty', 'none') {
        report("www-data reads $path", sub { PVE::Cluster::get_config($path) });
    }
    report('www-data writes', sub { cfs_write_file($file, {}) });
});
