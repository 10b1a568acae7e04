package TestHost;

# These programs change and delete files in /etc/pve. Each loads this module first, which ends it on a real host.

use strict;
use warnings;

# Only a host of tests/lab has this file.
die "this program runs only on a test host: use tests/compare.sh\n" if !-e '/run/boot_id';

my $KIND = '/run/test-host-kind';

# Returns which programs this host runs: 'original', 'ours', or 'debian' for ours without Proxmox VE.
sub kind {
    open(my $file, '<', $KIND) or return 'ours';
    return scalar(readline($file));
}

sub set_kind {
    write_file($KIND, $_[0]);
}

sub write_file {
    my ($path, $text) = @_;
    open(my $file, '>', $path) or die "$!\n";
    print $file $text or die "$!\n";
    close($file) or die "$!\n";
    return 1;
}

sub read_file {
    my ($path) = @_;
    open(my $file, '<', $path) or die "$!\n";
    local $/;
    return readline($file) // die "$!\n";
}

1;
