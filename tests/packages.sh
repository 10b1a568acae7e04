#!/bin/sh
# Tests the Debian packages on new hosts with a real systemd. Requires root and takes about an hour after the build.
#
# tests/packages.sh [--no-build] [--debug] [--release NAME] [--from COMMIT] [--part PART] [--shell]
#   --no-build      use the existing packages in target/debian
#   --debug         build them, and the release, in the development profile
#   --release NAME  Debian release: bookworm (12, the default) or trixie (13)
#   --from COMMIT   release from which hosts are upgraded; default: 0.1.7
#   --part PART     run only 'jobs' (pmxcfs lock under timers, and at a shutdown),
#                   'cluster' (two hosts, from installation to removal), 'beside' (Corosync and
#                   corosync-lite on one host), 'page' (docs/first-cluster.md on plain hosts, to the purge),
#                   'proxmox' (all commands of docs/proxmox.md, with stand-ins for the packages of Proxmox
#                   VE), 'major' (minor and major upgrades of those),
#                   'access' (SSH logins from the released version to the purge), 'upgrade' (from that
#                   version and back, under writes and deploys), 'guest' (what changes on a host, and
#                   what a purge leaves), 'demo' (the demo, then the installation),
#                   'watchdog' (paused and deadlocked daemons), 'services' (pmxcfs-watch@ without a
#                   copy, and when idle), 'shares' (pmxcfs share, with faults), 'programs' (its checks and probes,
#                   and the certificate recipe), 'campaign' (random saves and faults), 'deploy' (the recipes,
#                   random deploys and faults), 'deploy-accidents' (bad sources, edits, ways back and lost hosts),
#                   'rollout-times' (times of deploys and rollouts; not run by default) or
#                   'unpackaged' (installation without packages)
#   --shell         open a shell on the first host at the end
#
# PACKAGES_DIR     directory of the hosts and of the Debian base systems, which are kept for the next
#                  run; default /var/tmp/pmxcfs-packages; must not be on an overlay file system
# PACKAGES_MIRROR  Debian mirror, if not debootstrap's default
# PMXCFS_PEER_BIN  Proxmox VE's daemon, built for that release; default: our released one stands in
# PACKAGES_SEED, PACKAGES_ROUNDS  of the campaigns; default 1 and 24
#
# The hosts are systemd-nspawn containers on a bridge in a separate network namespace, with overlays on a
# shared base system. Everything except the base systems is removed at the end.
set -eu
cd "$(dirname "$0")/.."
. tests/scripts/setup.sh
. tests/scripts/releases.sh
dir=${PACKAGES_DIR:-/var/tmp/pmxcfs-packages}
target=${CARGO_TARGET_DIR:-target}

# The commit from which hosts are upgraded, and the version that they get.
released=$last_commit
# shellcheck disable=SC2034 # the parts use it
own_version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)

usage() {
    sed -n '2,/^set/s/^# \{0,1\}//p' "$0" >&2
    exit 64
}

build=1 debug="" shell="" release=bookworm parts="cluster beside jobs page proxmox major access upgrade guest demo watchdog services shares programs campaign deploy deploy-accidents unpackaged"
while [ $# -gt 0 ]; do
    case "$1 ${2:-}" in
        "--no-build "*) build="" ;;
        "--debug "*) debug=--debug ;;
        "--shell "*) shell=1 ;;
        "--release bookworm" | "--release trixie") release=$2; shift ;;
        "--from "?*) released=$2; shift ;;
        "--part "?*)
            [ -e "tests/packages/$2.sh" ] || usage
            parts=$2; shift ;;
        *) usage ;;
    esac
    shift
done
base=$dir/$release
service_programs="ansible-core bind9 bind9-dnsutils certbot cron curl dnsmasq git haproxy keepalived nftables nginx openssl
    openvpn pebble postfix python3 rsync unbound vim"

# ---- preparation, which needs the machine's network ----

prepare() {
    missing=""
    command -v debootstrap >/dev/null || missing="$missing debootstrap"
    command -v systemd-nspawn >/dev/null || missing="$missing systemd-container"
    command -v dpkg-scanpackages >/dev/null || missing="$missing dpkg-dev"
    command -v ip >/dev/null || missing="$missing iproute2"
    case $parts in *cluster*) command -v lintian >/dev/null || missing="$missing lintian" ;; esac
    command -v python3 >/dev/null || missing="$missing python3"
    if [ -n "$missing" ]; then
        apt-get update
        # shellcheck disable=SC2086 # one word per package
        DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends $missing
    fi
    case $parts in *page*)
        install_missing pvecm
        install_clients ;;
    esac
    if [ -n "$build" ]; then
        systemd/packages/build.sh $debug
        case $parts in *demo*) cargo build --locked --workspace --bin lab ;; esac
    fi
    (cd "$target/debian" && sha256sum --quiet --check SHA256SUMS)
    case "$parts" in
        cluster*) lintian --allow-root --fail-on error --display-level '>=error' \
            "$target"/debian/*.deb "$target"/debian/*/*.deb ;;
    esac
    mkdir -p "$dir"
    case $parts in *shares*)
        released_watch=$(build_release "$last_commit")
        cp "$released_watch" "$dir/released-watch" ;;
    esac
    case $parts in *access* | *proxmox* | *upgrade*) upgrades=1 ;; *) upgrades="" ;; esac
    if [ -n "$upgrades" ] && [ ! -e "$dir/$released" ]; then
        rm -rf "$dir/source"
        git clone --quiet --no-checkout . "$dir/source"
        git -C "$dir/source" checkout --quiet "$released"
        # Its packer is the same.
        mkdir "$dir/source/target"
        [ ! -e "$target/tools" ] || cp -r "$target/tools" "$dir/source/target"
        CARGO_TARGET_DIR=$dir/source/target "$dir/source/systemd/packages/build.sh" $debug
        mv "$dir/source/target/debian" "$dir/$released"
        rm -rf "$dir/source"
    fi
    if [ ! -e "$base/done" ]; then
        rm -rf "$base"
        debootstrap --variant=minbase \
            --include=dbus,iproute2,openssh-server,procps,systemd,systemd-sysv \
            "$release" "$base" ${PACKAGES_MIRROR:+"$PACKAGES_MIRROR"}
        touch "$base/done"
    fi
    # Two apt repositories: the packages, and the same packages with a higher version.
    rm -rf "$dir/new" "$dir/old"
    mkdir "$dir/new" "$dir/old"
    cp "$target"/debian/*.deb "$dir/old"
    for deb in "$dir/old"/*.deb; do
        dpkg-deb --raw-extract "$deb" "$dir/unpacked"
        sed -i 's/^Version: .*/&+next/' "$dir/unpacked/DEBIAN/control"
        dpkg-deb --root-owner-group -Znone --build "$dir/unpacked" "$dir/new" >/dev/null
        rm -r "$dir/unpacked"
    done
    for archive in old new; do
        (cd "$dir/$archive" && dpkg-scanpackages . >Packages 2>/dev/null)
    done
    # Download the dependencies now, since the hosts can reach only each other.
    mkdir -p "$base/packages"
    echo "deb [trusted=yes] file:/packages ./" >"$base/etc/apt/sources.list.d/packages.list"
    mount --bind "$dir/old" "$base/packages"
    chroot "$base" apt-get -q update >"$dir/apt.log"
    chroot "$base" apt-get -q -y --no-install-recommends --download-only install pvecm \
        >>"$dir/apt.log" || { cat "$dir/apt.log"; exit 1; }
    chroot "$base" apt-get -q -y --no-install-recommends --download-only install chrony corosync curl faketime \
        nftables python3 rrdcached >>"$dir/apt.log" || { cat "$dir/apt.log"; exit 1; }
    # As the manual installs them, with the packages that they recommend. Debian 13 has no e2fsprogs in its base.
    chroot "$base" apt-get -q -y --download-only install nginx curl e2fsprogs \
        >>"$dir/apt.log" || { cat "$dir/apt.log"; exit 1; }
    case $parts in *services* | *shares* | *programs* | *campaign* | *deploy* | *rollout-times* | *upgrade*)
        # shellcheck disable=SC2086 # one word per package
        chroot "$base" apt-get -q -y --no-install-recommends --download-only install $service_programs \
            >>"$dir/apt.log" || { cat "$dir/apt.log"; exit 1; } ;;
    esac
    umount "$base/packages"
}

if [ -z "${PACKAGES_INSIDE:-}" ]; then
    prepare
    case "$parts" in
        *" "*) ;;
        *) set -- --part "$parts" ;;
    esac
    PACKAGES_INSIDE=1 exec unshare --net --mount --propagation private "$0" --no-build \
        --release "$release" --from "$released" ${shell:+--shell} "$@"
fi

# ---- hosts ----

# Host N has the address ${network}N.
network=10.0.0.1
password=correct-horse
# The daemon's helper 'fuse-abort' needs it, and systemd does not mount it in a container.
connections=/sys/fs/fuse/connections

log() { echo "== $*"; }
fail() {
    echo "FAILED: $*" >&2
    for name in n1 n2 n3; do
        if [ -e "$dir/$name/init" ]; then
            echo "-- $name" >&2
            on $name 'systemctl --no-pager --failed; journalctl --no-pager -n 40 -u pve-cluster \
                -u corosync-lite -u pvecm-serve -u pvecm-ssh-keys -u pve-guests -u "pmxcfs-watch@*"' >&2 || true
        fi
    done
    exit 1
}

# on HOST COMMAND...: runs a shell command on a host, connected to stdin and stdout
# 'timeout' forks instead of nsenter, which would stop for good when a shutdown stops all processes for a moment.
on() {
    host=$1; shift
    nsenter --target "$(cat "$dir/$host/init")" --mount --uts --ipc --net --pid --root --wd --no-fork \
        timeout --foreground 0 env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root DEBIAN_FRONTEND=noninteractive \
        sh -c "$*"
}

# await SECONDS WHAT HOST COMMAND...: waits until the command succeeds
await() {
    seconds=$1 what=$2; shift 2
    end=$(($(date +%s) + seconds))
    until on "$@" >"$dir/await.log" 2>&1; do
        if [ "$(date +%s)" -ge "$end" ]; then
            cat "$dir/await.log" >&2
            fail "not within $seconds seconds: $what"
        fi
        sleep 0.3
    done
}

check() {
    what=$1; shift
    on "$@" >"$dir/check.log" 2>&1 || { cat "$dir/check.log" >&2; fail "$what"; }
    echo "   $what"
}

refuse() {
    what=$1; shift
    if on "$@" >"$dir/check.log" 2>&1; then
        cat "$dir/check.log" >&2
        fail "$what"
    fi
    echo "   $what"
}

make() { # NUMBER
    host=$dir/n$1
    mkdir -p "$host/upper" "$host/work" "$host/root"
    mount -t overlay -o "lowerdir=$base,upperdir=$host/upper,workdir=$host/work" overlay "$host/root"
    root=$host/root
    echo "n$1" >"$root/etc/hostname"
    printf '%s\n' "127.0.0.1 localhost" "${network}1 n1" "${network}2 n2" "${network}3 n3" >"$root/etc/hosts"
    printf '[Match]\nName=host0\n[Network]\nAddress=%s%s/24\nLinkLocalAddressing=no\n' \
        "$network" "$1" >"$root/etc/systemd/network/10-host0.network"
    systemctl --quiet --root="$root" enable systemd-networkd 2>/dev/null
    rm -f "$root"/etc/ssh/ssh_host_* "$root/etc/machine-id"
    touch "$root/etc/machine-id"
    mkdir -p "$root/var/log/journal"
    chroot "$root" ssh-keygen -A >/dev/null
    echo "root:$password" | chroot "$root" chpasswd
    # A user's unit that must not run without quorum.
    printf '[Unit]\nAfter=pve-guests.service\n[Service]\nType=oneshot\nRemainAfterExit=yes\n%s\n' \
        'ExecStart=true' >"$root/etc/systemd/system/guest.service"
    printf '[Install]\nWantedBy=multi-user.target\n' >>"$root/etc/systemd/system/guest.service"
    systemctl --quiet --root="$root" enable guest
}

# The control groups of a host, below those of this script, in the hierarchies by which systemd tracks
# processes. In a common one, a host that stops a unit would remove that of the others too.
groups_of() { # NAME
    unified=$(findmnt --noheadings --first-only --types cgroup2 --output TARGET || true)
    named=$(findmnt --noheadings --first-only --types cgroup --options name=systemd --output TARGET || true)
    sed -n "s|^0::|$unified|p; s|^[0-9]*:name=systemd:|$named|p" /proc/$$/cgroup \
        | sed -n "s|^/sys/.*|&/pmxcfs-packages-$$-$1|p"
}

boot() { # NAME
    archive=$(cat "$dir/archive")
    (
        for group in $(groups_of "$1"); do
            mkdir -p "$group"
            echo 0 >"$group/cgroup.procs"
        done
        exec systemd-nspawn --quiet --register=no --keep-unit --machine="$1" --directory="$dir/$1/root" \
            --network-bridge=hosts --bind=/dev/fuse --bind=$connections --bind-ro="$dir/$archive:/packages" \
            --capability=CAP_IPC_LOCK,CAP_SYS_NICE --resolv-conf=off --timezone=off --console=pipe --boot
    ) </dev/null >"$dir/$1/console" 2>&1 &
    nspawn=$!
    echo "$nspawn" >"$dir/$1/nspawn"
    end=$(($(date +%s) + 60))
    until init=$(pgrep --parent "$nspawn" --exact systemd) \
        && echo "$init" >"$dir/$1/init" && on "$1" 'test -S /run/systemd/private' 2>/dev/null; do
        if [ "$(date +%s)" -ge "$end" ] || ! kill -0 "$nspawn" 2>/dev/null; then
            cat "$dir/$1/console" >&2
            rm -f "$dir/$1/init"
            fail "$1 did not boot"
        fi
        sleep 0.2
    done
}

# Waits until a host has shut down.
ended() { # NAME SECONDS
    end=$(($(date +%s) + $2))
    while kill -0 "$(cat "$dir/$1/nspawn")" 2>/dev/null; do
        [ "$(date +%s)" -lt "$end" ] || fail "$1 did not shut down within $2 seconds"
        sleep 0.2
    done
    wait "$(cat "$dir/$1/nspawn")" || true
    rm -f "$dir/$1/init"
    for group in $(groups_of "$1"); do
        find "$group" -depth -type d -delete 2>/dev/null || true
    done
}

poweroff() { # NAME SECONDS
    on "$1" 'systemctl poweroff' || true
    ended "$1" "$2"
}

remove() { # NAME
    if [ -e "$dir/$1/init" ]; then
        kill -KILL "$(cat "$dir/$1/init")" 2>/dev/null || true
        ended "$1" 20 || true
    fi
    umount "$dir/$1/root" 2>/dev/null || true
    rm -rf "${dir:?}/$1"
}

clean() {
    for name in n1 n2 n3; do
        remove "$name"
    done
    rm -rf "$dir/new" "$dir/old" "$dir/archive" "$dir"/*.log
}
trap clean EXIT
trap 'exit 1' INT TERM

# ---- checks ----

# The parts use these.
# shellcheck disable=SC2034
mounted='test "$(findmnt --noheadings --output FSTYPE /etc/pve)" = fuse'
# shellcheck disable=SC2034
quorate='test "$(stat --format %a /etc/pve/local)" = 755'
update='apt-get -q -o Dir::Etc::SourceList=/dev/null -o APT::Get::List-Cleanup=no update'
# It makes a drop-in host, which has all services.
# shellcheck disable=SC2034
install="$update && PMXCFS_DROP_IN=1 apt-get -q -y --no-install-recommends install corosync-lite pmxcfs pvecm"

# Replaces a host by a new one, and boots it.
fresh() { # NUMBER
    remove "n$1"
    make "$1"
    boot "n$1"
    await 60 "n$1 is up" "n$1" 'systemctl is-active --quiet multi-user.target'
}

# Lets a host join the cluster of another.
join() { # HOST MEMBER [COMMAND]
    on "$2" 'pvecm token' >"$dir/$1/root/root/token" 2>/dev/null || fail "no token on $2"
    check "$1 joins" "$1" "${3:-pvecm add} --token-file /root/token"
}

# Other packages answer for their own changes, so they come before a comparison of files.
install_dependencies() { # HOST
    check "$1 has the dependencies" "$1" "$update && apt-get -q -y --no-install-recommends install \
        \$(apt-get --simulate --no-install-recommends install pvecm | sed -n 's/^Inst \([^ ]*\).*/\1/p' \
        | grep -v -x -e corosync-lite -e pmxcfs -e pvecm)"
}

# Type, mode, owner, target and content of everything in /etc and /root, and what dpkg diverts.
inventory='find /etc /root -xdev -printf "%p %y %m %u:%g %l\n" | sort; \
    find /etc /root -xdev -type f -exec sha256sum {} + | sort -k 2; dpkg-divert --list; ls /usr/sbin'

note_files() { # HOST
    on "$1" "$inventory" >"$dir/$1/before"
}

has_noted_files() { # HOST
    on "$1" "$inventory" | diff "$dir/$1/before" - >&2 || fail "/etc and /root of $1 differ from before"
    echo "   /etc and /root of $1 are as before"
}

mountpoint -q $connections || mount -t fusectl none $connections
ip link set lo up
ip link add hosts type bridge
ip link set hosts up
for number in 1 2 3; do
    rm -rf "${dir:?}/n$number"
    make "$number"
done
echo old >"$dir/archive"

for part in $parts; do
    # shellcheck source=/dev/null
    . "tests/packages/$part.sh"
done

if [ -n "$shell" ]; then
    log "shell on n1; the hosts are removed when it exits"
    on n1 'exec sh -i' || true
fi
log "all checks passed"
