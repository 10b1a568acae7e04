# What depends on the other members of a cluster: member.pl announce|compare|cipher

use strict;
use warnings;

use TestHost;

use PVE::Cluster;
use PVE::RPCEnvironment;
use PVE::pvecfg;

use Report;
use Side;

my ($step) = @ARGV;
PVE::RPCEnvironment->setup_default_cli_env();
PVE::Cluster::cfs_update(1);

if ($step eq 'announce') {
    create_certificates();
    # As pvestatd does, which a host without Proxmox VE lacks.
    PVE::Cluster::broadcast_node_kv('version-info', JSON::encode_json(PVE::pvecfg::version_info()))
        if TestHost::kind() ne 'debian';
} elsif ($step eq 'compare') {
    eventually(sub { keys PVE::Cluster::get_node_kv('version-info')->%* == 3 && PVE::Cluster::get_config('cluster-id') });
    PVE::Cluster::cfs_update(1);
    report('cluster-id', sub { TestHost::read_file('/etc/pve/cluster-id') =~ s/[a-z2-7]/x/gr });
    report('/cluster/status', sub {
        my $entries = api(GET => 'status');
        $_->{'cluster-id'} = $_->{'cluster-id'} eq PVE::Cluster::get_cluster_id() ? 'right' : 'wrong'
            for grep { $_->{'cluster-id'} } @$entries;
        return [sort { $a->{id} cmp $b->{id} } @$entries];
    });
    report('/cluster/config/apiversion', sub { 0 + api(GET => 'config/apiversion') });
    report('/cluster/config/nodes', sub { [sort { $a->{name} cmp $b->{name} } api(GET => 'config/nodes')->@*] });
    report("/cluster/config/$_", sub { api(GET => "config/$_") }) for qw(totem qdevice);
    report('/cluster/config/join', sub {
        my $information = api(GET => 'config/join');
        delete $_->{pve_fp} for $information->{nodelist}->@*;
        $information->{nodelist} = [sort { $a->{name} cmp $b->{name} } $information->{nodelist}->@*];
        return $information;
    });
    report('a storage gets the content vm-vol', sub {
        require PVE::API2::Storage::Config;
        my %storage = (storage => 'new', type => 'dir', path => '/var/lib/new', content => 'vm-vol', disable => 1);
        return PVE::API2::Storage::Config->create(\%storage);
    });
} else {
    report('save corosync.conf with aes-256-cbc', sub {
        my $text = TestHost::read_file('/etc/pve/corosync.conf');
        $text =~ s/(config_version: )(\d+)/$1 . ($2 + 1)/e;
        # Proxmox VE's files have 'secauth: on'. Without it, Corosync 3.2.0 would stop encrypting, so ours rejects the name.
        $text =~ s/^\s*(crypto_cipher|secauth):.*\n//gm;
        $text =~ s/^(totem \{\n)/$1  crypto_cipher: aes-256-cbc\n  secauth: on\n/m or die "no section totem\n";
        PVE::Tools::file_set_contents('/etc/pve/corosync.conf', $text);
        return 'saved';
    });
}
