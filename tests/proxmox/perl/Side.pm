package Side;

# Calls what each side has its own program for: pvecm and the cluster's API.

use strict;
use warnings;

use JSON;
use LWP::UserAgent;
use POSIX ();
use URI;

use PVE::AccessControl;
use PVE::Cluster;
use PVE::Cluster::Setup;
use PVE::INotify;
use PVE::RPCEnvironment;
use PVE::Tools;

use Report;
use TestHost;

use base 'Exporter';
our @EXPORT = qw(api command create_certificates create_short_keys is_original undone);

my $ADDRESS = '127.0.0.1:8016';
my ($server, $owner, $browser);

sub is_original {
    return TestHost::kind() eq 'original';
}

# Runs a command, and returns its exit code and all that it has printed.
sub command {
    my $line = join(' ', map { PVE::Tools::shellquote($_) } @_);
    my $printed = qx($line 2>&1 </dev/null) // die "cannot run $_[0]: $!\n";
    return ($? & 127 ? 128 + ($? & 127) : $? >> 8, $printed);
}

# Creates the keys of the CA and of root, since those of the usual length take many seconds.
sub create_short_keys {
    my $key = '/etc/pve/priv/pve-root-ca.key';
    command(qw(openssl genrsa -out), $key, 2048) if !-e $key;
    mkdir('/root/.ssh', 0700);
    command(qw(ssh-keygen -t rsa -b 2048 -f /root/.ssh/id_rsa -N), '') if !-e '/root/.ssh/id_rsa';
}

# Creates the node's certificates with the modules.
sub create_certificates {
    my $node = PVE::INotify::nodename();
    create_short_keys();
    PVE::Cluster::Setup::gen_pve_node_files($node, scalar(PVE::Cluster::remote_node_ip($node)), 0);
}

# Does some work, and on our side then undoes all of /etc/pve. Proxmox VE has no undo, so it shows what must stay.
sub undone {
    my ($work) = @_;
    TestHost::write_file('/etc/pve/before-undo', time());
    $work->();
    TestHost::write_file('/etc/pve/after-undo', time());
    return if is_original();
    my $newest = sub { ((command(qw(pmxcfs history), $_[0]))[1] =~ /^ *(\d+) .*current$/m)[0] };
    eventually(sub { $newest->('after-undo') }) or die "the history lacks the last change\n";
    my ($code, $printed) = command(qw(pmxcfs history restore /etc/pve --before), $newest->('before-undo') + 1);
    die "the undo has failed: $printed" if $code;
}

# Returns the data of a call in /cluster, or dies with its HTTP status.
sub api {
    my ($method, $path, %parameters) = @_;
    PVE::Cluster::cfs_update(1);
    return (is_original() ? \&call_handler : \&call_server)->($method, $path, \%parameters);
}

sub call_handler {
    my ($method, $path, $parameters) = @_;
    require PVE::API2::Cluster;
    PVE::RPCEnvironment->setup_default_cli_env() if !eval { PVE::RPCEnvironment::get() };
    my ($handler, $info) = PVE::API2::Cluster->find_handler($method, $path, $parameters);
    die "status 501\n" if !$info;
    my $data = eval { $handler->handle($info, $parameters) };
    die 'status ' . (ref($@) && $@->{code} || 500) . "\n" if $@;
    return $data;
}

sub call_server {
    my ($method, $path, $parameters) = @_;
    $browser //= serve();
    my $url = URI->new("https://$ADDRESS/api2/json/cluster/$path");
    $url->query_form($parameters) if $method eq 'GET';
    my $response = $method eq 'GET' ? $browser->get($url) : $browser->${\lc($method)}($url, $parameters);
    die 'status ' . $response->code() . "\n" if !$response->is_success();
    return decode_json($response->content())->{data};
}

# Starts our server, and returns a client that has a ticket of Proxmox VE's.
sub serve {
    create_certificates();
    ($owner, $server) = ($$, fork() // die "cannot fork: $!\n");
    if (!$server) {
        open(STDOUT, '>', '/run/pvecm-serve.log') && open(STDERR, '>&', STDOUT)
            && exec(qw(pvecm serve --listen), $ADDRESS);
        POSIX::_exit(1);
    }
    my $client = LWP::UserAgent->new(keep_alive => 1, ssl_opts => { SSL_ca_file => '/etc/pve/pve-root-ca.pem' });
    $client->default_header(
        Cookie => 'PVEAuthCookie=' . PVE::AccessControl::assemble_ticket('root@pam'),
        CSRFPreventionToken => PVE::AccessControl::assemble_csrf_prevention_token('root@pam'),
    );
    eventually(sub { $client->get("https://$ADDRESS/api2/json/version")->is_success() }) and return $client;
    print STDERR 'pvecm serve does not answer: ', TestHost::read_file('/run/pvecm-serve.log');
    exit(1);
}

END { kill('TERM', $server) if $server && $owner == $$ }

1;
