# Each request that the modules have a name for, and the numbers around them, so that a new one shows up.

use strict;
use warnings;

use TestHost;

use List::Util qw(max uniq);

use PVE::Cluster;
use PVE::Cluster::IPCConst;

use Report;

my %names = map { PVE::Cluster::IPCConst->can($_)->() => $_ } @PVE::Cluster::IPCConst::EXPORT;
my $NEXT_PIECE = 0x10000;
my @numbers = sort { $a <=> $b } uniq(keys %names, 0 .. 32, $NEXT_PIECE);
my %bodies = (
    'nothing' => '',
    'a NUL' => "\0",
    'four bytes' => pack('V', 1),
    'a word' => "word\0",
    'a word without its NUL' => 'word',
    'a VMID and a property' => pack('VZ*', 100, 'name'),
    'a VMID and two properties' => pack('VCZ*Z*', 100, 2, 'name', 'lock'),
    'a low VMID' => pack('VZ*', 99, 'name'),
    'a log entry' => pack('CCCZ*Z*Z*', 6, 2, 2, 'a', 'b', 'c'),
    'a key' => pack('Z[256]', 'kv/key'),
    'a key and a node' => pack('Z[256]Z[256]', 'kv/key', 'n1'),
);

sub ask_all {
    my ($caller) = @_;
    for my $number (@numbers) {
        my $name = join(' ', $number, $names{$number} // ());
        for my $body (sort keys %bodies) {
            report("$caller, request $name with $body", sub {
                my $answer = PVE::IPCC::ipcc_send_rec($number, $bodies{$body});
                die "$!\n" if !defined($answer) && $!;
                # The C daemon ends the statistics with a NUL, unless they come from its cache.
                return ($answer // '') =~ /[^\0]/ ? 'data' : 'no data';
            });
        }
    }
}

TestHost::write_file('/etc/pve/qemu-server/100.conf', "name: web\n");
ask_all('root');
as_www_data(sub { ask_all('www-data') });
