package Report;

# Prints one line per result, so that the output of two runs can be compared. The name of the local
# node is printed as SELF, that of others as OTHER.

use strict;
use warnings;

use JSON;
use POSIX ();

use PVE::INotify;

use base 'Exporter';
our @EXPORT = qw(report in_child as_www_data);

$| = 1;
my $json = JSON->new->canonical->allow_nonref->ascii;
my $self = PVE::INotify::nodename();
our $keep_names;

# Prints what the code returns, or the error it dies with.
sub report {
    my ($what, $code) = @_;
    my $value = eval { $code->() };
    my $error = "$@";
    chomp $error;
    $error =~ s/ at \S+ line \d+.*//s;
    $error =~ s/\.tmp\.\d+/.tmp.PID/;
    my $line = "$what: " . (length($error) ? "error: $error" : $json->encode($value));
    $line =~ s/\b(n\d)\b/$1 eq $self ? 'SELF' : 'OTHER'/ge if !$keep_names;
    print "$line\n";
}

# Runs the code in another process and waits for it.
sub in_child {
    my ($code) = @_;
    my $pid = fork() // die "cannot fork: $!\n";
    if (!$pid) {
        eval { $code->() };
        print "child: error: $@" if $@;
        POSIX::_exit(0);
    }
    waitpid($pid, 0);
}

# Runs the code as the user of the web interface, which may only read.
sub as_www_data {
    my ($code) = @_;
    in_child(sub {
        my (undef, undef, $uid, $gid) = getpwnam('www-data') or die "no user www-data\n";
        POSIX::setgid($gid) or die "setgid: $!\n";
        POSIX::setuid($uid) or die "setuid: $!\n";
        $code->();
    });
}

1;
