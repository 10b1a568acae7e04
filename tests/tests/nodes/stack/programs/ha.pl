# Runs both services of the HA manager on this node. Guests are files in /run/guests, and the
# watchdog resets nothing: it prints how long each service has made it wait, and touches /run/watchdog-fed.

use strict;
use warnings;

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
my $guests = '/run/guests';
my $node = PVE::INotify::nodename();

{
    no warnings 'redefine';
    *PVE::HA::Resources::PVEVM::check_running = sub { return -e "$guests/$_[2]" };
    *PVE::HA::Resources::PVEVM::start = sub { open(my $file, '>', "$guests/$_[2]") or die "$!\n"; };
    *PVE::HA::Resources::PVEVM::shutdown = sub { unlink("$guests/$_[2]"); };
    *PVE::HA::Resources::PVEVM::migrate = sub {
        my (undef, undef, $vmid, $target) = @_;
        unlink("$guests/$vmid");
        PVE::QemuConfig->move_config_to_node($vmid, $target);
        return 1;
    };
    *PVE::HA::Env::PVE2::send_notification = sub { };
    *PVE::HA::Env::PVE2::is_node_shutdown = sub { return (0, 0) };
    *PVE::HA::Env::PVE2::log = sub {
        my (undef, $level, $message) = @_;
        chomp $message;
        print "$level: $message\n";
    };
}

mkdir($guests);
my $watchdog = IO::Socket::UNIX->new(Local => '/run/watchdog-mux.sock', Listen => 5)
    or die "cannot listen: $!\n";

for my $service ('PVE::HA::CRM', 'PVE::HA::LRM') {
    my $pid = fork() // die "cannot fork: $!\n";
    next if $pid;
    close($watchdog);
    my $loop = $service->new(PVE::HA::Env->new('PVE::HA::Env::PVE2', $node));
    local $SIG{TERM} = sub { $loop->shutdown_request() };
    1 while $loop->do_one_iteration();
    print "$service ended\n";
    exit(0);
}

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
