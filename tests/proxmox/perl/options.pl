# Each option of the datacenter and each of its properties, from the schema of the modules, through each side's API.

use strict;
use warnings;

use TestHost;

use List::Util qw(first);

use PVE::DataCenterConfig;
use PVE::JSONSchema;

use Report;
use Side;

my $FILE = '/etc/pve/datacenter.cfg';
# The first of these that the schema accepts is the value of a property without an enumeration.
my @CANDIDATES = (200, 1, 'word', '10.1.0.0/16', 'a@example.com', 'http://proxy:3128/', 'BC:24:12', 'red:ff0000');

sub values_of {
    my ($schema) = @_;
    return $schema->{enum}->@* if $schema->{enum};
    return (0, 1) if $schema->{type} eq 'boolean';
    my $only = { type => 'object', properties => { value => { %$schema } } };
    delete $only->{properties}->{value}->{requires};
    my @candidates = $schema->{type} eq 'string' ? @CANDIDATES[2 .. $#CANDIDATES] : @CANDIDATES;
    return first { eval { PVE::JSONSchema::validate({ value => $_ }, $only); 1 } } @candidates;
}

sub properties_of {
    my ($schema) = @_;
    my $format = $schema->{format} // return undef;
    $format = PVE::JSONSchema::get_format($format) if !ref($format);
    return ref($format) eq 'HASH' ? $format : undef;
}

# Returns a value of the option for each value of each property, with the other properties that this one needs.
sub lines_of {
    my ($properties) = @_;
    my @lines;
    for my $name (grep { !$properties->{$_}->{alias} } sort keys %$properties) {
        my @needed = grep { $_ ne $name && !$properties->{$_}->{optional} } sort keys %$properties;
        push @needed, $properties->{$name}->{requires} // ();
        my @others = map { "$_=" . (values_of($properties->{$_}))[-1] } @needed;
        push @lines, map { defined ? join(',', "$name=$_", @others) : undef } values_of($properties->{$name});
    }
    return @lines;
}

sub shown {
    return api(GET => 'options')->{ $_[0] };
}

# Returns the file as the modules understand it.
sub stored {
    PVE::Cluster::cfs_update(1);
    return PVE::Cluster::cfs_read_file('datacenter.cfg');
}

my $options = PVE::DataCenterConfig::get_datacenter_schema()->{properties};
for my $option (sort keys %$options) {
    my $properties = properties_of($options->{$option});
    for my $value ($properties ? lines_of($properties) : values_of($options->{$option})) {
        if (!defined($value)) {
            # It differs on purpose, since nothing has been compared.
            report("option $option", sub { 'options.pl has no valid value for ' . TestHost::kind() });
            next;
        }
        unlink($FILE);
        report("save $option: $value", sub { api(PUT => 'options', $option => $value); stored() });
        next if $option eq 'description';
        TestHost::write_file($FILE, "$option: $value\n");
        report("show $option: $value", sub { shown($option) });
        report("keep $option: $value", sub { api(PUT => 'options', description => 'other'); stored() });
    }
    report("delete $option", sub { api(PUT => 'options', delete => $option); stored() });
}

for (
    ['next-id', 'lower=200,upper=200'], ['next-id', 'lower=300,upper=200'], ['next-id', 'upper=100'],
    ['next-id', 'unique=yes,enforce=Off'], ['next-id', 'lower=x'], ['token-policy', 'max-lifetime=0'],
    ['consent-text', 'not Base64'], ['consent-text', ''], ['max_workers', 0], ['migration', 'secure,network=10.0.0'],
    ['migration', 'insecure'], ['description', "two: lines\n50 %"], ['no-such-option', 1],
) {
    my ($option, $value) = @$_;
    unlink($FILE);
    report("save $option: " . $value =~ s/\n/ /r, sub { api(PUT => 'options', $option => $value); stored() });
}
unlink($FILE);
report('show an empty file', sub { api(GET => 'options') });
