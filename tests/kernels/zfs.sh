#!/bin/sh
# zfs.sh DIR RELEASE: builds Debian's ZFS modules for that kernel, and unpacks its programs, in DIR. The
# packages are in 'contrib', which this machine's apt need not know.
set -eu
dir=$1 release=$2
[ ! -e "$dir/built" ] || exit 0
rm -rf "$dir"
mkdir -p "$dir/lists/partial"
cd "$dir"
. /etc/os-release
echo "deb http://deb.debian.org/debian $VERSION_CODENAME contrib" >sources.list
contrib() {
    apt-get --quiet=2 -o Dir::Etc::SourceList="$dir/sources.list" -o Dir::Etc::SourceParts=- \
        -o Dir::State::Lists="$dir/lists" -o Dir::Cache="$dir" "$@"
}
contrib update
contrib download zfs-dkms zfsutils-linux libzfs4linux libzpool5linux libnvpair3linux libuutil3linux
for package in ./*.deb; do dpkg-deb --extract "$package" .; done
apt-get install --quiet=2 --yes --no-install-recommends "linux-headers-$release" file
cd usr/src/zfs-*
./configure --disable-dependency-tracking --with-config=kernel --with-linux-obj="/lib/modules/$release/build" \
    --with-linux="/lib/modules/$release/source"
make -j "$(nproc)" -C module
mkdir "$dir/modules"
find module -name '*.ko' -exec cp {} "$dir/modules" \;
strip --strip-debug "$dir"/modules/*.ko
touch "$dir/built"
