# Runs the services of the HA manager on this node: CRM and LRM, or those that are named. Guests are idle processes
# with the PID file of QEMU, and the watchdog resets nothing: it prints how long each service has made it wait, and
# touches /run/watchdog-fed. SIGTERM stops the services as a shutdown of the node does.

use strict;
use warnings;

use TestHost;

use IO::Select;
use IO::Socket::UNIX;

use PVE::Cluster;
use PVE::HA::CRM;
use PVE::HA::Env;
use PVE::HA::Env::PVE2;
use PVE::HA::LRM;
use PVE::INotify;
use PVE::QemuConfig;

$| = 1;
my $guests = '/var/run/qemu-server';
my $node = PVE::INotify::nodename();

sub start_guest {
    my $pid_file = "$guests/$_[0].pid";
    my @command = ('/usr/bin/kvm', '-e', 'sleep', '--', '-pidfile', $pid_file);
    # This returns when the program runs, so the PID file never names a process with another command line.
    pipe(my $started, my $starting) or die "cannot create a pipe: $!\n";
    my $pid = fork() // die "cannot fork: $!\n";
    if (!$pid) {
        exec {$^X} @command or die "cannot start the guest: $!\n";
    }
    close($starting);
    readline($started);
    open(my $file, '>', $pid_file) or die "$pid_file: $!\n";
    print $file "$pid\n";
    close($file) or die "$pid_file: $!\n";
}

sub stop_guest {
    my $pid_file = "$guests/$_[0].pid";
    open(my $file, '<', $pid_file) or return;
    kill('KILL', int(readline($file)));
    unlink($pid_file);
}

{
    no warnings 'redefine';
    *PVE::HA::Resources::PVEVM::check_running = sub { return -e "$guests/$_[2].pid" };
    *PVE::HA::Resources::PVEVM::start = sub { start_guest($_[2]) };
    *PVE::HA::Resources::PVEVM::shutdown = sub { stop_guest($_[2]) };
    *PVE::HA::Resources::PVEVM::migrate = sub {
        my (undef, undef, $vmid, $target) = @_;
        stop_guest($vmid);
        PVE::QemuConfig->move_config_to_node($vmid, $target);
        return 1;
    };
    *PVE::HA::Env::PVE2::send_notification = sub { };
    *PVE::HA::Env::PVE2::is_node_shutdown = sub { return (1, 0) };
    *PVE::HA::Env::PVE2::log = sub {
        my (undef, $level, $message) = @_;
        chomp $message;
        print "$level: $message\n";
    };
}

mkdir($guests);
my $watchdog = IO::Socket::UNIX->new(Local => '/run/watchdog-mux.sock', Listen => 5)
    or die "cannot listen: $!\n";

my @services;
for my $service (map { "PVE::HA::$_" } @ARGV ? @ARGV : ('CRM', 'LRM')) {
    my $pid = fork() // die "cannot fork: $!\n";
    if ($pid) {
        unshift(@services, $pid);
        next;
    }
    close($watchdog);
    my $loop = $service->new(PVE::HA::Env->new('PVE::HA::Env::PVE2', $node));
    local $SIG{TERM} = sub { $loop->shutdown_request() };
    1 while $loop->do_one_iteration();
    print "$service ended\n";
    exit(0);
}

$SIG{TERM} = sub {
    for my $pid (@services) {
        kill('TERM', $pid);
        waitpid($pid, 0);
    }
    exit(0);
};

my $clients = IO::Select->new($watchdog);
my %fed;
while (1) {
    for my $client ($clients->can_read()) {
        if ($client == $watchdog) {
            $clients->add($watchdog->accept());
        } elsif (!sysread($client, my $bytes, 64)) {
            $clients->remove($client);
            delete $fed{$client};
            close($client);
        } else {
            print "watchdog: ", time() - $fed{$client}, "\n" if $fed{$client};
            $fed{$client} = time();
            open(my $file, '>', '/run/watchdog-fed') or die "$!\n";
        }
    }
}
