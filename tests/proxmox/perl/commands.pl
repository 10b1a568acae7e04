# The subcommands of Proxmox VE's pvecm and their options, from its own table.

use strict;
use warnings;

use TestHost;

use PVE::CLI::pvecm;

use Report;
use Side;

sub check {
    my ($definition, @words) = @_;
    if (ref($definition) eq 'HASH') {
        check($definition->{$_}, @words, $_) for grep { $_ ne 'alias' } sort keys %$definition;
        return;
    }
    my ($class, $method, $positional) = @$definition;
    # Ours accepts the beginning of a name, so the help must be that of this command.
    report("pvecm @words", sub {
        is_original() || (command('pvecm', @words, '--help'))[1] =~ /^Usage: pvecm \Q@words\E\b/m ? 'known' : 'unknown';
    });
    my %is_positional = map { $_ => 1 } ref($positional) ? @$positional : $positional // ();
    my $options = $class->map_method_by_name($method)->{parameters}->{properties};
    for my $option (grep { !$is_positional{$_} } sort keys %$options) {
        report("pvecm @words --$option", sub {
            return 'known' if is_original();
            my (undef, $printed) = command('pvecm', @words, "--$option=1", '--help');
            return $printed =~ /Unknown option|unexpected argument|ambiguous/ ? 'unknown' : 'known';
        });
    }
}

no warnings 'once';
check($PVE::CLI::pvecm::cmddef);
report('pvecm apiver prints', sub { [(command(qw(pvecm apiver)))[1] =~ /^(\d+)$/mg] });
