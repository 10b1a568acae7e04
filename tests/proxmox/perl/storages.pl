# Whether each type of storage of the modules is shared even without the property 'shared'. Ours shows that by refusing
# to separate a node from a storage on which it has a guest's disk.

use strict;
use warnings;

use TestHost;

use PVE::Storage;

use Report;
use Side;

TestHost::write_file('/etc/pve/qemu-server/100.conf', "scsi0: store:vm-100-disk-0,size=1G\n");

sub is_shared {
    my ($type) = @_;
    no warnings 'once';
    return grep { $_ eq $type } @PVE::Storage::Plugin::SHARED_STORAGE if is_original();
    TestHost::write_file('/etc/pve/storage.cfg', "$type: store\n");
    my ($code, $printed) = command(qw(pvecm leave --separate-storage --dry-run));
    die $printed if $code && $printed !~ /100 on 'store'/;
    return $code;
}

report("storage of type $_", sub { is_shared($_) ? 'shared' : 'local' })
    for sort(PVE::Storage::Plugin->lookup_types()->@*);
