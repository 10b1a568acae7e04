# The next VMID and the list of used ones. Our API and 'pvecm nextid' must both answer as the API of Proxmox VE does.

use strict;
use warnings;

use TestHost;

use PVE::Cluster;

use Report;
use Side;

my $LIST = '/etc/pve/virtual-guest/used-guest-ids';

sub ask {
    my ($what, @vmid) = @_;
    my $by_api = sub { 0 + api(GET => 'nextid', map { (vmid => $_) } @vmid) };
    report("$what, by API", $by_api);
    report("$what, by command", sub {
        return eval { $by_api->() } // 'refused' if is_original();
        my ($code, $printed) = command(qw(pvecm nextid), map { ('--vmid', $_) } @vmid);
        return $code ? 'refused' : $printed =~ /^(\d+)$/m ? 0 + $1 : $printed;
    });
}

TestHost::write_file("/etc/pve/qemu-server/$_.conf", "name: g$_\n") for 100, 1003;
my %lists = (tidy => "101\n1000-1002\n1004\n", untidy => "1004\n\nword\n1009-1005\n1001-1002\n1000-1001\n 101 \n");
for my $list (sort keys %lists) {
    TestHost::write_file($LIST, $lists{$list});
    for my $option (
        '', 'unique=1', 'enforce=1', 'lower=1000,upper=2000', 'lower=1000,unique=1', 'lower=1000,upper=1005,unique=on',
        'lower=1000,upper=2000,enforce=1', 'lower=1000,upper=2000,unique=1,enforce=1', 'lower=1000,unique=No,enforce=TRUE',
    ) {
        TestHost::write_file('/etc/pve/datacenter.cfg', $option && "next-id: $option\n");
        ask("next VMID with '$option' and a $list list");
        ask("VMID $_ with '$option' and a $list list", $_) for 101, 1001, 1003, 1005, 2000, 1_000_000;
    }
}

unlink($LIST, '/etc/pve/datacenter.cfg');
report('the list after an undo', sub {
    require PVE::GuestID;
    PVE::Cluster::cfs_update(1);
    PVE::GuestID::register_used_id(101);
    undone(sub { PVE::GuestID::register_used_id(102) });
    return TestHost::read_file($LIST);
});
