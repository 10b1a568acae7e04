# Users, groups, roles, permissions, tokens and tickets, changed by the API and used by the web
# interface.

use strict;
use warnings;

use TestHost;

use PVE::API2::ACL;
use PVE::API2::Domains;
use PVE::API2::Group;
use PVE::API2::Role;
use PVE::API2::User;
use PVE::AccessControl;
use PVE::Cluster;
use PVE::DataCenterConfig;
use PVE::RPCEnvironment;

use Report;

PVE::RPCEnvironment->setup_default_cli_env();
my $environment = PVE::RPCEnvironment::get();
PVE::Cluster::cfs_update(1);

sub call {
    my ($what, $class, $method, $parameters) = @_;
    report($what, sub { $class->$method($parameters) });
    PVE::Cluster::cfs_update(1);
}

# Tells what a user may do, as the API decides it for each request.
sub rights {
    my ($user, $path) = @_;
    $environment->{user_cfg} = PVE::Cluster::cfs_read_file('user.cfg');
    $environment->{aclcache} = {};
    return [sort keys $environment->permissions($user, $path)->%*];
}

call('create a group', 'PVE::API2::Group', 'create_group', { groupid => 'admins', comment => 'all' });
call('create a role', 'PVE::API2::Role', 'create_role', { roleid => 'Restart', privs => 'VM.PowerMgmt,VM.Audit' });
call('create a user', 'PVE::API2::User', 'create_user', { userid => 'ann@pve', groups => 'admins', email => 'ann@example.com', password => 'correct horse' });
call('create the user again', 'PVE::API2::User', 'create_user', { userid => 'ann@pve' });
call('permission of the group', 'PVE::API2::ACL', 'update_acl', { path => '/vms', groups => 'admins', roles => 'Restart' });
report('rights on a guest', sub { rights('ann@pve', '/vms/100') });
report('rights on a storage', sub { rights('ann@pve', '/storage/local') });
report('the file', sub { [sort split(/\n/, PVE::Cluster::get_config('user.cfg'))] });

report('log in', sub { PVE::AccessControl::authenticate_user('ann@pve', 'correct horse', undef); 1 });
report('log in with a wrong password', sub { PVE::AccessControl::authenticate_user('ann@pve', 'wrong', undef) });

my $secret;
report('create a token', sub {
    my $created = PVE::API2::User->generate_token({ userid => 'ann@pve', tokenid => 'ci', privsep => 0 });
    $secret = $created->{value};
    return $created->{'full-tokenid'};
});
my $ticket = PVE::AccessControl::assemble_ticket('ann@pve');
as_www_data(sub {
    PVE::Cluster::cfs_update(1);
    report('token', sub { PVE::AccessControl::verify_token("ann\@pve!ci=$secret") });
    my $wrong = $secret =~ tr/0-9a-f/1-9a-f0/r;
    report('token with a wrong secret', sub { PVE::AccessControl::verify_token("ann\@pve!ci=$wrong") });
    report('unknown token', sub { PVE::AccessControl::verify_token("ann\@pve!cd=$secret") });
    report('ticket', sub { PVE::AccessControl::verify_ticket($ticket, 1) });
    report('changed ticket', sub { PVE::AccessControl::verify_ticket($ticket =~ s/ann/bob/r, 1) });
    report('secrets', sub { PVE::Cluster::get_config('priv/token.cfg') });
});
call('remove the token', 'PVE::API2::User', 'remove_token', { userid => 'ann@pve', tokenid => 'ci' });
as_www_data(sub {
    PVE::Cluster::cfs_update(1);
    report('removed token', sub { PVE::AccessControl::verify_token("ann\@pve!ci=$secret") });
});

my $old = PVE::Cluster::get_config('authkey.pub');
report('a young key for tickets', sub { PVE::AccessControl::check_authkey(1) });
my $yesterday = time() - 90_000;
report('date of the key', sub { utime($yesterday, $yesterday, '/etc/pve/authkey.pub') ? 1 : 0 });
report('change the key', sub {
    PVE::AccessControl::rotate_authkey();
    return PVE::Cluster::get_config('authkey.pub') ne $old ? 'changed' : 'the same';
});
report('ticket of the old key', sub { PVE::AccessControl::verify_ticket($ticket, 1) });

call('remove the user', 'PVE::API2::User', 'delete_user', { userid => 'ann@pve' });
call('remove the role', 'PVE::API2::Role', 'delete_role', { roleid => 'Restart' });
call('remove the group', 'PVE::API2::Group', 'delete_group', { groupid => 'admins' });
report('the file in the end', sub { [grep { length } sort split(/\n/, PVE::Cluster::get_config('user.cfg'))] });
