# Configuration files through the cache of the client library, and calls on the mount.

use strict;
use warnings;

use TestHost;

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
    for my $path ('priv/secret', '//priv/secret', 'nodes//n1/priv/none', 'nodes/x/priv/none', 'priv', 'priv/none', 'empty', 'none') {
        report("www-data reads $path", sub { PVE::Cluster::get_config($path) });
    }
    report('www-data writes', sub { cfs_write_file($file, {}) });
});

# Prints the errno of a call on the mount.
sub call {
    my ($what, $code) = @_;
    report($what, sub { $code->() ? 'done' : die "$!\n" });
}

my $top = '/etc/pve';
for my $path ('', qw(priv priv/secret empty nodes/n1/priv local lxc .version .members .vmlist .rrd .clusterlog .debug)) {
    report("mode and owner of /$path", sub { sprintf('%o %d:%d', (lstat("$top/$path"))[2, 4, 5]) });
}
for my $file ('empty', 'priv/secret') {
    call("chmod $_ $file", sub { chmod(oct($_), "$top/$file") }) for qw(600 640 644 755);
}
call('chown to root', sub { chown(0, 0, "$top/priv/secret") });
call('chown to another user', sub { chown(1, 1, "$top/empty") });
call('a symbolic link', sub { symlink('empty', "$top/link") });
call('a hard link', sub { link("$top/empty", "$top/link") });
call('a hard link with a suffix', sub { link("$top/empty", "$top/empty.old") });
call('remove a virtual file', sub { unlink("$top/.members") });
call('write to a virtual file', sub { TestHost::write_file("$top/.members", 'x') });
call('a directory at the path of a guest', sub { mkdir("$top/local/lxc/777.conf") });
rmdir("$top/local/lxc/777.conf");
call('a file of 1 MiB', sub { TestHost::write_file("$top/large", 'x' x 2**20) });
report('its size by request', sub { length(PVE::Cluster::get_config('large')) });
call('a file of one more byte', sub { TestHost::write_file("$top/larger", 'x' x (2**20 + 1)) });
report('what is stored of a file that is too large', sub { length(TestHost::read_file("$top/larger")) });
unlink(map { "$top/$_" } qw(empty.old large larger));
