#!/bin/sh
# Runs the compatibility tests in pmxcfs/tests/mount/tools with all programs, and installs those that are
# missing, including large ones. Requires root.
set -eu
cd "$(dirname "$0")/.."
. tests/scripts/setup.sh
install_missing mount
missing=""
need_package borg borgbackup
need_package busybox busybox
need_package ci rcs
need_package emacs emacs-nox
need_package joe joe
need_package rclone rclone
need_package restic restic
need_package ruby ruby
need_package unison unison
install_packages
install_from_pypi target/tour ansible-core
PATH="$PWD/target/tour/bin:$PATH" PMXCFS_TOUR_ALL=1 PMXCFS_TEST_ALL=1 \
    cargo test --locked --workspace --test mount tools:: -- --nocapture
