# The file cluster-id on a node without a cluster: when it is new, in local mode, and after its removal there.

use strict;
use warnings;

use TestHost;

use Fcntl;

use PVE::Cluster;

use Report;
use Side;

my ($stage) = @ARGV;
my ($path, $other, $first) = ('/etc/pve/cluster-id', '/etc/pve/other', '/run/first-cluster-id');

sub call {
    my ($what, $code) = @_;
    report($what, sub { $code->() ? 'done' : die "$!\n" });
}

sub id {
    PVE::Cluster::cfs_update(1);
    return PVE::Cluster::get_cluster_id() // die "there is none\n";
}

TestHost::write_file($first, eval { id() } // '') if $stage eq 'new';
report('content', sub { TestHost::read_file($path) =~ s/[a-z2-7]/x/gr });
report('it is the first ID', sub { id() eq TestHost::read_file($first) ? 1 : 0 });
report('mode and owner', sub { sprintf('%o %d:%d', (stat($path) ? stat(_) : die "$!\n")[2, 4, 5]) });
exit if $stage eq 'removed';

if ($stage eq 'new') {
    report('in /cluster/status', sub { (api(GET => 'status')->[0]->{'cluster-id'} // '') eq id() ? 1 : 0 });
    as_www_data(sub { report('www-data reads it', sub { length(id()) }) });
}
my %flags = (
    'O_RDONLY' => O_RDONLY, 'O_CREAT' => O_CREAT, 'O_EXCL' => O_CREAT | O_EXCL, 'O_WRONLY' => O_WRONLY,
    'O_RDWR' => O_RDWR, 'O_TRUNC' => O_TRUNC, 'O_APPEND' => O_APPEND,
);
call("open with $_", sub { sysopen(my $file, $path, $flags{$_}) }) for sort keys %flags;
call('truncate', sub { truncate($path, 0) });
call('set its time', sub { utime(1, 1, $path) });
call('mkdir', sub { mkdir($path) });
call('chmod 640', sub { chmod(0640, $path) });
call('chown to root:www-data', sub { chown(0, scalar(getgrnam('www-data')), $path) });
TestHost::write_file($other, 'a' x 20);
call('rename onto it', sub { rename($other, $path) });
report('afterwards it is the first ID', sub { id() eq TestHost::read_file($first) ? 1 : 0 });
call("write $_", sub { TestHost::write_file("/etc/pve/$_", 'x') }) for qw(cluster-id.tmp priv/cluster-id);
call('rename it', sub { rename($path, "$path.old") });
call('remove it', sub { unlink($path) });
call('create it', sub { sysopen(my $file, $path, O_CREAT | O_WRONLY) });
call('create a directory of its name', sub { mkdir($path) });
call('rename another file to its name', sub { rename($other, $path) });
