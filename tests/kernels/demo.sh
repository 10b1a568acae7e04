#!/bin/sh
# demo.sh PROGRAMS: runs tests/demo.sh as an ordinary user, with the programs in that directory.
set -eu
user=54321
home=$(mktemp -d)
trap 'rm -rf "$home"' EXIT
mkdir -p "$home/bin" "$home/target/debug"
cp --parents Cargo.toml tests/demo.sh tests/scripts/*.sh "$home"
for name in corosync-lite lab pmxcfs pvecm; do cp "$1/$name" "$home/target/debug"; done
cd "$home"
# The programs are built already.
printf '#!/bin/sh\necho rustc 2.0.0\n' >bin/rustc
chmod 755 . bin/rustc
ln bin/rustc bin/cargo
chown $user target

# The shell of n1 reads these lines.
setpriv --reuid $user --regid $user --clear-groups env -i PATH="$home/bin:/usr/bin:/bin" \
    tests/demo.sh --token 10000 --shell <<END
echo hello >/etc/pve/motd && pmxcfs history motd && corosync-lite status && pvecm nodes && touch $home/target/worked
END
rm target/worked
left=$(find target/* /tmp /var/tmp /dev/shm /run -maxdepth 1 -uid $user)
echo "checked: the demo ran without root, and has left ${left:-nothing}"
[ -z "$left" ]
