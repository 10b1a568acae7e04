# Operations that a seed selects, on so few names that they often meet: generated.pl SEED COUNT
#
# It leaves out the listed differences that change the tree, since all later results would differ too.

use strict;
use warnings;

use TestHost;

use Fcntl qw(:DEFAULT :seek);

use PVE::Cluster;

use Report;

my ($seed, $count) = @ARGV;
srand($seed);
chdir('/etc/pve') or die "/etc/pve: $!\n";
mkdir("nodes/n2$_") for '', '/lxc', '/qemu-server';

sub pick { return $_[rand(@_)]; }
sub directory { return pick(qw(a b a/a a/b priv/a)); }
sub guest { return 'nodes/' . pick(qw(n1 n2)) . '/' . pick(qw(lxc qemu-server)) . '/' . pick(100 .. 102, '0100', 99) . '.conf'; }
sub file { return pick(guest(), guest(), directory() . '/f', directory(), qw(f user.cfg priv/token.cfg ha/rules.cfg)); }
sub text { return join('', map { pick('lock: a', 'lock:b ', 'tags: x;y', 'name: "q"', '[old]', '#c', '', 'x' x 5000) . "\n" } 0 .. rand(4)); }
sub done { return $_[0] ? 'done' : die "$!\n"; }
sub shortened { return defined($_[0]) ? $_[0] =~ s/x{10,}/'x*' . length($&)/ger : undef; }

sub write_with {
    my ($path, $flags, $offset, $text) = @_;
    sysopen(my $file, $path, O_WRONLY | $flags) or die "$!\n";
    sysseek($file, $offset, SEEK_SET) && syswrite($file, $text) && close($file) or die "$!\n";
    return 'done';
}

# Each has the functions that choose its arguments, and then the one that does it.
my %operations = (
    write => [\&file, \&text, sub { write_with($_[0], O_CREAT | O_TRUNC, 0, $_[1]) }],
    create => [\&file, \&text, sub { write_with($_[0], O_CREAT | O_EXCL, 0, $_[1]) }],
    append => [\&file, \&text, sub { write_with($_[0], O_APPEND, 0, $_[1]) }],
    overwrite => [\&file, sub { pick(0 .. 3) }, sub { write_with($_[0], 0, $_[1], 'y') }],
    truncate => [\&file, sub { pick(0, 1, 7) }, sub { done(truncate($_[0], $_[1])) }],
    save => [\&file, \&text, sub { -d $_[0] ? 'a directory' : PVE::Tools::file_set_contents(@_) // 'done' }],
    unlink => [\&file, sub { done(unlink($_[0])) }],
    mkdir => [\&directory, sub { done(mkdir($_[0])) }],
    rmdir => [\&directory, sub { done(rmdir($_[0])) }],
    rename => [\&file, \&file, sub { -d $_[0] ? 'a directory' : done(rename($_[0], $_[1])) }],
    move => [\&guest, \&guest, sub { done(rename($_[0], $_[1])) }],
    'rename directory' => [\&directory, \&directory, sub { done(rename($_[0], $_[1])) }],
    read => [\&file, sub { shortened(TestHost::read_file($_[0])) }],
    request => [\&file, sub { shortened(PVE::Cluster::get_config($_[0])) }],
    stat => [\&file, sub { done(scalar(stat($_[0]))); sprintf('%o %d', (stat(_))[2], -d _ ? 0 : -s _) }],
    list => [\&directory, sub { opendir(my $directory, $_[0]) or die "$!\n"; [sort(readdir($directory))] }],
    guests => [sub {
        PVE::Cluster::cfs_update(1);
        my $guests = PVE::Cluster::get_vmlist()->{ids} // {};
        return { map { $_ => "$guests->{$_}->{node} $guests->{$_}->{type}" } keys %$guests };
    }],
    properties => [sub { pick(0, 100 .. 102) }, sub { PVE::Cluster::get_guest_config_properties([qw(lock tags name)], $_[0]) }],
    'set key' => [sub { pick(qw(a b)) }, sub { pick(undef, '', text()) }, sub { PVE::Cluster::broadcast_node_kv(@_); 'done' }],
    'get key' => [sub { pick(qw(a b)) }, sub { shortened(PVE::Cluster::get_node_kv($_[0])->{n1}) }],
);
for my $number (1 .. $count) {
    my $name = pick(sort keys %operations);
    my @choices = $operations{$name}->@*;
    my $operation = pop @choices;
    my @arguments = map { scalar($_->()) } @choices;
    my $shown = join(' ', map { shortened($_ // 'undef') =~ s/\n/\\n/gr } @arguments);
    report("$number: $name $shown", sub { $operation->(@arguments) });
}
