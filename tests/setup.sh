#!/bin/sh
# Installs missing packages that are needed to build and test. Sourced by the other scripts.
# Call 'install_missing' for the demo, 'install_missing tests' for the tests, or
# 'install_missing packages' to build the Debian packages.
set -eu

need_package() {
    # $1: a file or command of the package; $2: the package
    case "$1" in
        /*) [ -e "$1" ] || missing="$missing $2" ;;
        *) command -v "$1" >/dev/null 2>&1 || missing="$missing $2" ;;
    esac
}

need_pkgconfig() {
    pkg-config --exists "$1" 2>/dev/null || missing="$missing $2"
}

install_packages() {
    if [ -n "$missing" ]; then
        echo "installing:$missing"
        if [ "$(id -u)" != 0 ]; then
            echo "run this script as root, or first: sudo apt install$missing" >&2
            exit 1
        fi
        apt-get update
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
        apt-get update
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

install_missing() {
    missing=""
    need_rust
    need_package cc gcc
    if [ -n "${1:-}" ]; then
        # For pvecm.
        need_package pkg-config pkg-config
        need_pkgconfig openssl libssl-dev
    fi
    if [ "${1:-}" = packages ]; then
        need_package dpkg-shlibdeps dpkg-dev
        need_package xz xz-utils
    else
        need_package corosync corosync
        need_package ip iproute2
        need_package nft nftables
        need_package nsenter util-linux
        need_package mount mount
        need_package umount mount
        need_package mkfs.ext4 e2fsprogs
        need_package bash bash
    fi
    if [ "${1:-}" = tests ]; then
        need_package mkfs.xfs xfsprogs
        need_package mkfs.btrfs btrfs-progs
        need_package rsync rsync
        need_package faketime faketime
        need_package corosync-qdevice corosync-qdevice
        need_package corosync-qnetd corosync-qnetd
        need_package pacemakerd pacemaker
        need_package crm_mon pacemaker-cli-utils
        need_package git git
        need_package python3 python3
        # API clients are installed from PyPI into a directory of the tests.
        python3 -c 'import ensurepip, venv' >/dev/null 2>&1 || missing="$missing python3-venv"
        need_package vim vim-tiny
        need_package sqlite3 sqlite3
        need_package rrdtool rrdtool
        need_package rrdcached rrdcached
        need_package /usr/sbin/sshd openssh-server
        need_package ssh openssh-client
        need_package openssl openssl
        need_package shellcheck shellcheck
        need_package /usr/sbin/nginx nginx-light
        # A browser for the web page; the library that controls it is installed from npm.
        need_package chromium chromium
        need_package node nodejs
        need_package npm npm
        # Programs that write files to the mount.
        need_package augtool augeas-tools
        need_package bsdtar libarchive-tools
        need_package bzip2 bzip2
        need_package cpio cpio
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
        need_package sponge moreutils
        need_package unzip unzip
        need_package xz xz-utils
        need_package zip zip
    fi
    install_packages
}
