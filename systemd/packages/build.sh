#!/bin/sh
# Builds the Debian packages of the three programs and puts them into target/debian,
# and that for Proxmox VE into target/debian/proxmox-ve.
# systemd/packages/build.sh [--deb-version VERSION] [--arch ARCH] [--no-build] [--debug]
#   --arch         arm64 on an amd64 machine; the packages go into target/debian-arm64
#   --deb-version  instead of that of the workspace with the time of the last commit
#   --no-build     pack the programs that are in target/release already
#   --debug        for tests: the programs of target/debug, hardly compressed
set -eu
cd "$(dirname "$0")/../.."
. tests/scripts/setup.sh

version="" build=1 profile=release folder=release compression=xz level=6
own_arch=$(dpkg --print-architecture)
arch=$own_arch
while [ $# -gt 0 ]; do
    case "$1 ${2:-}" in
        "--deb-version "?*) version=$2; shift ;;
        "--arch $own_arch" | "--arch arm64") arch=$2; shift ;;
        "--no-build "*) build="" ;;
        "--debug "*) profile=dev folder=debug compression=gzip level=1 ;;
        *) sed -n '2,8s/^# //p' "$0" >&2; exit 64 ;;
    esac
    shift
done

install_missing packages
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || date +%s)}
export SOURCE_DATE_EPOCH
if [ -z "$version" ]; then
    workspace=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
    version=$workspace+$(date --utc --date "@$SOURCE_DATE_EPOCH" +%Y%m%d%H%M%S)-1
fi
if ! dpkg --validate-version "$version"; then
    echo "use a version such as 1.2.3-1" >&2
    exit 64
fi
tested=$(sed -n 's/^pub const TESTED_PVE_CLUSTER: &str = "\([0-9]*\)\..*/\1/p' pmxcfs/core/src/tested.rs)
next_major=$((${tested:?not found in pmxcfs/core/src/tested.rs} + 1))
target=${CARGO_TARGET_DIR:-target}
packages=$target/debian triple="" emulator=""
if [ "$arch" != "$own_arch" ]; then
    prepare_arm64
    packages=$packages-$arch triple=$arm64_triple emulator=qemu-aarch64
    folder=$triple/$folder
fi
if [ -n "$build" ] && [ ! -e "$target/$folder/pvecm" ]; then
    echo "The first build takes ten minutes or more on two cores; later ones only compile what has changed."
fi
# The same packer everywhere; it stays in the target folder. It only copies files, so it needs no
# optimization.
cargo_deb="cargo-deb 3.8.0"
if [ "$("$target/tools/bin/cargo-deb" --version 2>/dev/null)" != "$cargo_deb" ]; then
    CARGO_PROFILE_DEV_DEBUG=0 cargo install "${cargo_deb% *}" --locked --version "${cargo_deb#* }" \
        --debug --no-default-features --root "$target/tools" --target-dir "$target/tools/build"
    rm -r "$target/tools/build"
fi
if [ -n "$build" ]; then
    case $profile in
        # As the tests select them, or everything would be compiled again with other features.
        dev) set -- --workspace --bin corosync-lite --bin pmxcfs --bin pvecm --bin pages ;;
        *) set -- --package corosync-lite --package pmxcfs --package pvecm --package pages ;;
    esac
    # No program contains a date, but SQLite and all that uses it would be compiled again after each commit.
    env -u SOURCE_DATE_EPOCH cargo build --profile $profile --locked ${triple:+--target "$triple"} "$@"
fi
manual=$target/$folder/manual
rm -rf "$manual"
$emulator "$target/$folder/pages" "$manual"
gzip --best --no-name "$manual"/man/* "$manual"/*/man/*

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# Adds to an unpacked package what cargo-deb does not write.
add_rest() { # NAME TREE
    maintainer=$(sed -n 's/^Maintainer: //p' "$2/DEBIAN/control")
    printf '%s (%s) unstable; urgency=medium\n\n  * %s\n\n -- %s  %s\n' "$1" "$version" \
        "Built from the repository, whose commits list the changes." "$maintainer" \
        "$(date --utc --rfc-email --date "@$SOURCE_DATE_EPOCH")" \
        | gzip --best --no-name >"$2/usr/share/doc/$1/changelog.Debian.gz"
    mkdir -p "$2/usr/share/lintian/overrides"
    for file in systemd/packages/lintian-overrides "systemd/packages/$1/lintian-overrides"; do
        [ ! -e "$file" ] || cat "$file"
    done >"$2/usr/share/lintian/overrides/$1"
    if [ "$1" = pmxcfs-pve ]; then
        sed -i "s/@NEXT_MAJOR@/$next_major/" "$2/DEBIAN/preinst" "$2/usr/share/pmxcfs/apt-hook"
    fi
    (cd "$2" && find usr -type f -print0 | LC_ALL=C sort -z | xargs -0 md5sum >DEBIAN/md5sums)
}

pack() { # DIRECTORY NAME OPTION...
    to=$1 name=$2; shift 2
    "$target/tools/bin/cargo-deb" "$@" --no-build --locked --strip --profile $profile --fast \
        ${triple:+--target "$triple"} --compress-system --compress-type gzip \
        --deb-version "$version" --output "$work/$name.deb" >/dev/null
    dpkg-deb --raw-extract "$work/$name.deb" "$work/$name"
    add_rest "$name" "$work/$name"
    mkdir -p "$to"
    rm -f "$to/$name"_*.deb
    dpkg-deb --root-owner-group -Z$compression -z$level --build "$work/$name" "$to"
}
umask 022
for package in corosync-lite pmxcfs pvecm; do
    pack "$packages" "$package" --package "$package"
done
pack "$packages/proxmox-ve" pmxcfs-pve --package pmxcfs --variant pve
(cd "$packages" && sha256sum -- *.deb */*.deb >SHA256SUMS)
