# What each side's 'pvecm updatecerts' and 'pvecm ca rotate' do with the CA and the node's certificate.

use strict;
use warnings;

use TestHost;

use PVE::Certificate;
use PVE::Cluster;
use PVE::Cluster::Setup;

use Report;
use Side;

my ($CA, $CA_KEY) = ('/etc/pve/pve-root-ca.pem', '/etc/pve/priv/pve-root-ca.key');
my ($CERTIFICATE, $KEY) = ('/etc/pve/local/pve-ssl.pem', '/etc/pve/local/pve-ssl.key');
my $LOCK = '/etc/pve/priv/lock/domain-pve-root-ca';
my $USAGE = 'keyUsage=critical,keyCertSign,cRLSign';

sub openssl {
    my ($code, $printed) = command('openssl', @_);
    die $printed if $code;
    return $printed;
}

sub describe {
    my ($path) = @_;
    my $info = PVE::Certificate::get_certificate_info($path);
    return {
        subject => $info->{subject} =~ s/OU=[0-9a-f-]{36}/OU=UUID/r,
        days => sprintf('%.0f', ($info->{notafter} - $info->{notbefore}) / 86400) + 0,
        bits => $info->{'public-key-bits'},
        names => [sort(($info->{san} // [])->@*)],
        usage => [sort split(/\s*\n\s*/, openssl(qw(x509 -noout -ext), 'keyUsage,extendedKeyUsage', '-in', $path))],
    };
}

sub state_of_files {
    return {
        CA => TestHost::read_file($CA),
        'key of the CA' => openssl(qw(pkey -pubout -in), $CA_KEY),
        'subject of the CA' => PVE::Certificate::get_certificate_info($CA)->{subject},
        certificate => TestHost::read_file($CERTIFICATE),
        key => TestHost::read_file($KEY),
    };
}

# Reports what a command changes, and whether the node's certificate is valid afterwards.
sub step {
    my ($what, @words) = @_;
    my $before = state_of_files();
    my ($code) = command('pvecm', @words);
    my $after = state_of_files();
    report("$what: succeeds", sub { $code ? 0 : 1 });
    report("$what: changes", sub { [grep { $after->{$_} ne $before->{$_} } sort keys %$after] });
    report("$what: the CA", sub { describe($CA) });
    report("$what: the certificate is valid", sub { (command(qw(openssl verify -CAfile), $CA, $CERTIFICATE))[0] ? 0 : 1 });
}

# Issues the CA again, as an older release or another program would have.
sub reissue {
    my ($subject, @options) = @_;
    $subject //= PVE::Certificate::get_certificate_info($CA)->{subject};
    openssl(qw(req -batch -new -x509 -key), $CA_KEY, '-subj', $subject, '-out', $CA, @options);
}

PVE::Cluster::cfs_update(1);
create_short_keys();
my ($code, $printed) = command(qw(pvecm updatecerts));
die "pvecm updatecerts has failed: $printed" if $code;
report('the new CA', sub { describe($CA) });
report('the new certificate', sub { describe($CERTIFICATE) });
step('second run', 'updatecerts');
step('forced', qw(updatecerts --force));

reissue(undef, qw(-days 3000));
step('a CA without key usage', 'updatecerts');
for my $days (740, 725) {
    reissue(undef, '-days', $days, '-addext', $USAGE);
    step("a CA that ends in $days days", 'updatecerts');
}

mkdir($LOCK) or die "$LOCK: $!\n";
step('forced while the CA is locked', qw(updatecerts --force));
rmdir($LOCK) or die "$LOCK: $!\n";

openssl('genrsa', '-out', $CA_KEY, 2048);
reissue('/CN=Proxmox Virtual Environment/OU=another/O=PVE Cluster Manager CA', qw(-days 3650 -addext), $USAGE);
step('a replaced CA', 'updatecerts');
step('ca rotate', qw(ca rotate));

report('the key that Proxmox VE has rotated out is back after an undo', sub {
    my $leaked = TestHost::read_file($CA_KEY);
    undone(\&PVE::Cluster::Setup::rotate_pveca);
    return TestHost::read_file($CA_KEY) eq $leaked ? 1 : 0;
});
