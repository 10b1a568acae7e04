#!/bin/sh
# Installs missing packages that are needed to build and test. Sourced by the other scripts.
# Call 'install_missing PURPOSE'; 'groups_for' lists the purposes.
set -eu

# Debian leaves these out of an ordinary user's path.
PATH=$PATH:/usr/local/sbin:/usr/sbin:/sbin

# download WHAT COMMAND...: runs a command that downloads, and exits if that fails or stalls.
download() {
    download_what=$1 download_limit=${PMXCFS_DOWNLOAD_SECONDS:-900}
    shift
    echo "downloading $download_what"
    # In the foreground, so that Ctrl-C reaches it.
    timeout --foreground --kill-after 10 "$download_limit" "$@" </dev/null && return
    case $? in
        124 | 137) echo "downloading $download_what took more than $download_limit s; check the network and try again, \
or allow more with PMXCFS_DOWNLOAD_SECONDS" ;;
        *) echo "cannot download $download_what; check the messages above and the network, and try again" ;;
    esac >&2
    exit 1
}

update_package_lists() {
    download "Debian's package lists" apt-get update
}

need_package() {
    # $1: a file or command of the package; $2: the package
    case "$1" in
        /*) [ -e "$1" ] && return ;;
        *) command -v "$1" >/dev/null 2>&1 && return ;;
    esac
    case "$missing " in
        *" $2 "*) ;;
        *) missing="$missing $2" ;;
    esac
}

need_pkgconfig() {
    pkg-config --exists "$1" 2>/dev/null || missing="$missing $2"
}

install_packages() {
    if [ -n "$missing" ]; then
        if [ "$(id -u)" != 0 ]; then
            echo "packages are missing; run this script as root, or first: sudo apt install$missing" >&2
            exit 1
        fi
        echo "installing:$missing"
        update_package_lists
        # Apart from the installation, which must not be interrupted.
        # shellcheck disable=SC2086 # one word per package
        download "Debian's packages" apt-get install -y --no-install-recommends --download-only $missing
        # shellcheck disable=SC2086 # one word per package
        DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends $missing
    fi
}

# Whether a version of Rust can build the workspace.
is_new_enough() {
    [ "$(printf '%s\n' "$rust_needed" "$1" | sort --version-sort | head -n 1)" = "$rust_needed" ]
}

# Adds Debian's toolchain to the missing packages, or exits with the command that installs another.
need_rust() {
    rust_needed=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
    found=$(rustc --version 2>/dev/null | cut -d ' ' -f 2)
    if command -v cargo >/dev/null 2>&1 && is_new_enough "$found"; then
        return
    fi
    echo "this needs cargo and Rust $rust_needed or newer; found: ${found:-none}" >&2
    if command -v rustup >/dev/null 2>&1; then
        echo "run: rustup update stable && rustup default stable" >&2
        exit 1
    fi
    if [ "$(id -u)" = 0 ]; then
        update_package_lists
    fi
    # A toolchain from elsewhere would hide Debian's.
    case "$(command -v rustc || :)" in
        "" | /usr/bin/* | /bin/*) variants="rustc rustc-web" ;;
        *) variants="" ;;
    esac
    for name in $variants; do
        if is_new_enough "$(candidate "$name")"; then
            missing="$missing $name cargo${name#rustc}"
            return
        fi
    done
    if [ -n "$(candidate rustup)" ]; then
        echo "run: apt install rustup && rustup default stable" >&2
    else
        echo "run: curl --proto =https -sSf https://sh.rustup.rs | sh" >&2
    fi
    exit 1
}

# The version of a package that apt would install.
candidate() {
    LC_ALL=C apt-cache policy "$1" 2>/dev/null | sed -n 's/^ *Candidate: \([0-9]\)/\1/p'
}

# The groups of packages that a purpose needs: the demo, a build, a suite, or all tests.
groups_for() {
    case $1 in
        compiler | sim | explorer | examples) ;;
        demo) echo hosts ;;
        demo-corosync) echo hosts corosync ;;
        quick) echo pvecm runner ;;
        simulations) echo runner ;;
        no-hosts) echo pvecm archives ssh runner ;;
        packages) echo pvecm debs ;;
        arm64) echo pvecm archives debs hosts corosync ssh emulation ;;
        units | fuzz) echo pvecm ;;
        serve | command) echo pvecm mounts ssh ;;
        mount) echo mounts archives ssh writers ;;
        database_tools) echo mounts archives ;;
        ceph) echo ceph ;;
        debian) echo hosts corosync rrd ;;
        ring) echo pvecm hosts corosync qdevice pacemaker runner ;;
        nodes) echo pvecm hosts corosync qdevice archives faults nginx "${PMXCFS_PVE_PERL:+rrd}" ;;
        pvecm) echo pvecm hosts corosync qdevice ssh web ;;
        *) echo pvecm hosts corosync qdevice pacemaker archives faults libqb rrd ssh web writers runner scripts ;;
    esac
}

need_group() {
    case $1 in
        pvecm)
            need_package pkg-config pkg-config
            need_pkgconfig openssl libssl-dev
            ;;
        debs)
            need_package dpkg-shlibdeps dpkg-dev
            need_package xz xz-utils
            ;;
        mounts)
            need_package nsenter util-linux
            need_package umount mount
            need_package bash bash
            ;;
        hosts)
            need_group mounts
            need_package ip iproute2
            need_package nft nftables
            need_package mkfs.ext4 e2fsprogs
            ;;
        libqb) need_package /usr/include/qb/qbipcc.h libqb-dev ;;
        ceph) need_package ceph-mon ceph-mon ;;
        corosync) need_package corosync corosync ;;
        qdevice)
            need_package corosync-qdevice corosync-qdevice
            need_package corosync-qnetd corosync-qnetd
            need_package busybox busybox
            ;;
        pacemaker)
            need_package pacemakerd pacemaker
            need_package crm_mon pacemaker-cli-utils
            ;;
        faults)
            need_package mkfs.xfs xfsprogs
            need_package mkfs.btrfs btrfs-progs
            need_package faketime faketime
            need_package python3 python3
            ;;
        rrd)
            need_package rrdtool rrdtool
            need_package rrdcached rrdcached
            ;;
        # Programs that make backups.
        archives)
            need_package 7z p7zip-full
            need_package bsdtar libarchive-tools
            need_package bzip2 bzip2
            need_package compress ncompress
            need_package cpio cpio
            need_package git git
            need_package lzip lzip
            need_package lzop lzop
            need_package python3 python3
            need_package sqlite3 sqlite3
            need_package unzip unzip
            need_package xz xz-utils
            need_package zip zip
            need_package zstd zstd
            ;;
        ssh)
            need_package ssh openssh-client
            need_package openssl openssl
            ;;
        nginx)
            need_package /usr/sbin/nginx nginx-light
            need_package curl curl
            ;;
        # What pvecm's nodes and their clients run.
        web)
            need_group nginx
            need_package /usr/sbin/sshd openssh-server
            need_package /usr/sbin/dnsmasq dnsmasq-base
            need_package git git
            need_package rsync rsync
            # API clients are installed from PyPI into a directory of the tests.
            python3 -c 'import ensurepip, venv' >/dev/null 2>&1 || missing="$missing python3-venv"
            # A browser for the web page; the library that controls it is installed from npm.
            need_package chromium chromium
            need_package node nodejs
            need_package npm npm
            ;;
        # Programs that write files to the mount.
        writers)
            need_package augtool augeas-tools
            need_package crudini crudini
            need_package curl curl
            need_package dos2unix dos2unix
            need_package ed ed
            need_package gpg gpg
            need_package gpg-agent gpg-agent
            need_package jq jq
            need_package /usr/sbin/logrotate logrotate
            need_package mg mg
            need_package nano nano
            need_package patch patch
            need_package python3 python3
            need_package rsync rsync
            need_package /usr/lib/openssh/sftp-server openssh-sftp-server
            need_package sponge moreutils
            need_package vim vim-tiny
            ;;
        emulation)
            need_package cpio cpio
            need_package depmod kmod
            need_package jq jq
            need_package mmdebstrap mmdebstrap
            need_package qemu-system-aarch64 qemu-system-arm
            ;;
        runner) need_package python3 python3 ;;
        scripts) need_package shellcheck shellcheck ;;
    esac
}

install_missing() {
    missing=""
    need_rust
    need_package cc gcc
    for group in $(groups_for "$1"); do
        need_group "$group"
    done
    install_packages
}

# install_from_pypi DIRECTORY ARGUMENTS...: installs packages into a virtual environment there.
install_from_pypi() {
    venv=$1
    shift
    python3 -m venv "$venv"
    download "packages from PyPI" "$venv/bin/pip" install --disable-pip-version-check "$@"
}

# Installs the tools for the web page, the API client and etckeeper where their tests look for them; no test downloads
# anything. A copy of the list of packages shows that an installation is complete. Call 'install_missing' first.
install_clients() {
    clients=${CARGO_TARGET_DIR:-target}/tmp
    list=tests/suites/pvecm/page/package-lock.json
    if ! cmp -s $list "$clients/page/installed"; then
        rm -rf "$clients/page"
        mkdir -p "$clients/page"
        cp tests/suites/pvecm/page/package*.json "$clients/page"
        download "packages from npm" npm ci --no-audit --no-fund --loglevel http --prefix "$clients/page"
        cp $list "$clients/page/installed"
    fi
    list=tests/suites/pvecm/serve/requirements.txt
    if ! cmp -s $list "$clients/api-client/installed"; then
        rm -rf "$clients/api-client"
        install_from_pypi "$clients/api-client" --requirement $list
        cp $list "$clients/api-client/installed"
    fi
    # Only unpacked: its installation would put this machine's /etc into a repository.
    list=tests/suites/pvecm/etckeeper.txt
    if ! cmp -s $list "$clients/etckeeper/installed"; then
        rm -rf "$clients/etckeeper"
        mkdir -p "$clients/etckeeper"
        [ -n "$(candidate etckeeper)" ] || update_package_lists
        (cd "$clients/etckeeper" && download etckeeper apt-get download etckeeper)
        dpkg-deb --extract "$clients"/etckeeper/*.deb "$clients/etckeeper"
        cp $list "$clients/etckeeper/installed"
    fi
}

arm64_triple=aarch64-unknown-linux-gnu

# Lets this machine compile programs for arm64, and run them with qemu-aarch64. Call 'install_missing' first.
prepare_arm64() {
    missing=""
    need_package aarch64-linux-gnu-gcc gcc-aarch64-linux-gnu
    need_package /usr/aarch64-linux-gnu/include/stdio.h libc6-dev-arm64-cross
    need_package /usr/lib/aarch64-linux-gnu/libssl.so libssl-dev:arm64
    need_package /lib/aarch64-linux-gnu/libpam.so.0 libpam0g:arm64
    need_package qemu-aarch64 qemu-user
    if [ ! -d "$(rustc --print target-libdir --target $arm64_triple)" ]; then
        case $(dpkg-query --search "$(realpath "$(command -v rustc)")" 2>/dev/null) in
            rustc-web:*) missing="$missing libstd-rust-web-dev:arm64" ;;
            rustc:*) missing="$missing libstd-rust-dev:arm64" ;;
            *)
                echo "this needs Rust's standard library for arm64; run: rustup target add $arm64_triple" >&2
                exit 1
                ;;
        esac
    fi
    if [ -n "$missing" ] && ! dpkg --print-foreign-architectures | grep -qx arm64; then
        if [ "$(id -u)" != 0 ]; then
            echo "run this script as root, or first: sudo dpkg --add-architecture arm64 && sudo apt update" >&2
            exit 1
        fi
        echo "adding the architecture arm64 to dpkg, for the libraries"
        dpkg --add-architecture arm64
    fi
    install_packages
    export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc
    export PKG_CONFIG_ALLOW_CROSS_aarch64_unknown_linux_gnu=1
    export PKG_CONFIG_LIBDIR_aarch64_unknown_linux_gnu=/usr/lib/aarch64-linux-gnu/pkgconfig
}
