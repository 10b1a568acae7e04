# Guests: created, found, changed, moved and removed, and the lists that the web interface shows.

use strict;
use warnings;

use TestHost;

use PVE::API2::Cluster;
use PVE::Cluster;
use PVE::Cluster::Setup;
use PVE::INotify;
use PVE::LXC::Config;
use PVE::QemuConfig;
use PVE::RPCEnvironment;

use Report;

my $count = 200;
my $first = 10_000;
my $node = PVE::INotify::nodename();

PVE::RPCEnvironment->setup_default_cli_env();
PVE::Cluster::cfs_update(1);

sub place {
    my ($vmid) = @_;
    PVE::Cluster::cfs_update(1);
    my $guest = PVE::Cluster::get_vmlist()->{ids}->{$vmid} // return undef;
    return "$guest->{type} " . ($guest->{node} eq $node ? 'here' : 'there');
}

report('next free number', sub { PVE::API2::Cluster->nextid({}) });
report('create a VM', sub { PVE::QemuConfig->create_and_lock_config(100, 0); place(100) });
report('its lock', sub { PVE::Cluster::get_guest_config_property('lock', 100) });
report('create it again', sub { PVE::QemuConfig->create_and_lock_config(100, 0) });
report('create a container', sub { PVE::LXC::Config->create_and_lock_config(101, 0); place(101) });
report('a container with the number of a VM', sub { PVE::LXC::Config->create_and_lock_config(100, 0) });
report('the same past the check', sub { PVE::LXC::Config->write_config(100, { hostname => 'x' }) });
report('next free number', sub { PVE::API2::Cluster->nextid({}) });
report('change the VM', sub {
    my $config = PVE::QemuConfig->load_config(100);
    delete $config->{lock};
    $config->@{qw(name memory cores tags description)} = ('web', 4096, 4, 'blue;red', "line: 1\ntags: none");
    $config->{snapshots}->{old} = { lock => 'snapshot', snaptime => 1, memory => 512 };
    PVE::QemuConfig->write_config(100, $config);
    return 1;
});
PVE::Cluster::cfs_update(1);
report('read it', sub {
    my $config = PVE::QemuConfig->load_config(100);
    delete $config->{digest};
    $config->{meta} =~ s/=[^,]*//g if $config->{meta};
    return $config;
});
report('properties', sub {
    PVE::Cluster::get_guest_config_properties(['lock', 'tags', 'memory', 'name', 'vcpus']);
});
report('properties of a container', sub { PVE::Cluster::get_guest_config_properties(['lock'], 101) });
report('properties of no guest', sub { PVE::Cluster::get_guest_config_properties(['lock'], 555) });
report('a bad property', sub { PVE::Cluster::get_guest_config_properties(['Lock']) });

my %texts = (
    'a repeated property' => "lock: a\nlock: b\nname: x\nlock: c\n",
    'blanks around a value' => "lock:   a b \t\nname:x\n",
    'CRLF' => "lock: a\r\nname: x\r\n",
    'no last newline' => "name: x\nlock: a",
    'an empty value' => "lock:\nname: \n",
    'comments and sections' => "#lock: a\n\nname: x\n[PENDING]\nlock: b\n",
    'a longer name' => "locked: a\n lock: b\nlock : c\n",
    'quotes and controls' => "lock: \"a\\b\"\tc\x01\x7f\n",
    'UTF-8' => "name: gr\xc3\xbcn \xf0\x9f\x98\x80\n",
    'broken UTF-8' => "name: a\xe2\x82b\xff\xed\xa0\x80\n",
    'a NUL' => "name: a\0b\nlock: c\n",
    'an empty file' => '',
);
my $odd = '/etc/pve/local/qemu-server/200.conf';
for my $name (sort keys %texts) {
    TestHost::write_file($odd, $texts{$name});
    report("properties with $name", sub { PVE::Cluster::get_guest_config_properties(['lock', 'name'], 200) });
    report("one property with $name", sub { PVE::Cluster::get_guest_config_property('name', 200) });
}
unlink($odd) or die "unlink: $!\n";

my $target = $node eq 'n2' ? 'n1' : 'n2';
PVE::Cluster::Setup::gen_local_dirs($target);
report('move the VM', sub { PVE::QemuConfig->move_config_to_node(100, $target); place(100) });
report('read it there', sub { PVE::QemuConfig->load_config(100, $target)->{name} });
report('read it here', sub { PVE::QemuConfig->load_config(100) });
report('move it again', sub { PVE::QemuConfig->move_config_to_node(100, $target) });
report('remove the container', sub { PVE::LXC::Config->destroy_config(101); place(101) });
report('remove it again', sub { PVE::LXC::Config->destroy_config(101) });
rename("/etc/pve/nodes/$target/qemu-server/100.conf", "/etc/pve/local/qemu-server/100.conf")
    or die "rename: $!\n";

for my $vmid ($first .. $first + $count - 1) {
    my $text = "name: vm$vmid\nmemory: 512\n" . ($vmid % 2 ? "tags: odd\n" : '')
        . ($vmid % 100 ? '' : "lock: backup\n");
    open(my $file, '>', "/etc/pve/local/qemu-server/$vmid.conf") or die "$vmid: $!\n";
    print $file $text;
    close($file) or die "$vmid: $!\n";
}
PVE::Cluster::cfs_update(1);
report('number of guests', sub { scalar(keys PVE::Cluster::get_vmlist()->{ids}->%*) });
my $found = PVE::Cluster::get_guest_config_properties(['lock', 'tags']);
report('guests with a tag', sub { scalar(grep { $_->{tags} } values %$found) });
report('guests with a lock', sub { [sort grep { $found->{$_}->{lock} } keys %$found] });
report('resources in the web interface', sub {
    my $resources = PVE::API2::Cluster->resources({});
    my ($vm) = grep { ($_->{vmid} // 0) == 100 } @$resources;
    $vm->{$_} &&= 'set' for grep { exists $vm->{$_} } qw(uid rtime);
    return [scalar(grep { $_->{vmid} } @$resources), $vm];
});
as_www_data(sub {
    PVE::Cluster::cfs_update(1);
    report('guests that www-data sees', sub { scalar(keys PVE::Cluster::get_vmlist()->{ids}->%*) });
    report('tags that www-data sees', sub {
        scalar(keys PVE::Cluster::get_guest_config_properties(['tags'])->%*);
    });
});
unlink(map { "/etc/pve/local/qemu-server/$_.conf" } $first .. $first + $count - 1) == $count
    or die "unlink: $!\n";
PVE::QemuConfig->destroy_config(100);
report('left', sub { place(100) // place($first) });
