#!/bin/sh
# Builds the Debian packages of the three programs and puts them into target/debian, and the package
# for nodes of Proxmox VE into target/debian/proxmox-ve.
# systemd/packages/build.sh [--deb-version VERSION] [--no-build]
#   --deb-version  instead of that of the workspace
#   --no-build     pack the programs that are in target/release already
set -eu
cd "$(dirname "$0")/../.."
. tests/setup.sh

version="" build=1
while [ $# -gt 0 ]; do
    case "$1" in
        --deb-version) version=$2; shift 2 ;;
        --no-build) build=""; shift ;;
        *) sed -n '2,6s/^# //p' "$0" >&2; exit 64 ;;
    esac
done

install_missing packages
target=${CARGO_TARGET_DIR:-target}
# The same packer everywhere; it stays in the target folder.
cargo_deb="cargo-deb 3.8.0"
if [ "$("$target/tools/bin/cargo-deb" --version 2>/dev/null)" != "$cargo_deb" ]; then
    cargo install "${cargo_deb% *}" --locked --version "${cargo_deb#* }" --root "$target/tools" \
        --target-dir "$target/tools/build"
    rm -r "$target/tools/build"
fi
if [ -n "$build" ]; then
    cargo build --release --locked \
        --package corosync-lite --package pmxcfs --package pvecm --package pages
fi
rm -rf "$target/release/manual"
"$target/release/pages" "$target/release/manual"
gzip --best --no-name "$target"/release/manual/man/* "$target"/release/manual/*/man/*
pack() {
    # $1: directory, $2: package, $3: options
    rm -f "$1/$2"*.deb
    # shellcheck disable=SC2086 # options without spaces
    "$target/tools/bin/cargo-deb" --package "$2" --no-build --locked --strip $3 \
        --output "$1/" ${version:+--deb-version "$version"}
}
for name in corosync-lite pmxcfs pvecm; do
    pack "$target/debian" "$name" ""
done
pack "$target/debian/proxmox-ve" pmxcfs --variant=pve
