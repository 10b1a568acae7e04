package Report;

# Prints one line per result, so that the output of two runs can be compared: its name, a tab, and its value.

use strict;
use warnings;

use JSON;
use POSIX ();
use Time::HiRes ();

use base 'Exporter';
our @EXPORT = qw(report in_child as_www_data eventually);

$| = 1;
my $json = JSON->new->canonical->allow_nonref->ascii;

# Prints what the code returns, or the error it dies with.
sub report {
    my ($what, $code) = @_;
    my $value = eval { $code->() };
    my $error = "$@";
    chomp $error;
    $error =~ s/ at \S+ line \d+.*//s;
    $error =~ s/\.tmp\.\d+/.tmp.PID/;
    $error =~ s/\s+/ /g;
    print "$what\t", (length($error) ? "error: $error" : $json->encode($value)), "\n";
}

# Returns what the code returns, as soon as that is true. After a minute it gives up, and the next result shows why.
sub eventually {
    my ($code) = @_;
    my ($end, $value) = time() + 60;
    Time::HiRes::sleep(0.1) until ($value = eval { $code->() }) || time() > $end;
    return $value;
}

# Runs the code in another process and waits for it.
sub in_child {
    my ($code) = @_;
    my $pid = fork() // die "cannot fork: $!\n";
    if (!$pid) {
        if (!eval { $code->(); 1 }) {
            my $error = $@;
            report('a child process', sub { die $error });
        }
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
