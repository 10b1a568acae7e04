# Stand-ins that have the names, relations, files, unit and scripts of Proxmox VE's packages. Their programs are ours,
# without what Proxmox VE's lack.
# shellcheck shell=sh disable=SC2034 # sourced by the parts, which use its variables

original='test "$(readlink "/proc/$(cat /run/pve-cluster.pid)/exe")" = /usr/lib/stand-in/pmxcfs'
ours='test "$(readlink "/proc/$(cat /run/pve-cluster.pid)/exe")" = /usr/bin/pmxcfs'
data='test "$(cat /etc/pve/nodes/n1/qemu-server/100.conf)" = "memory: 512" && test -e /usr/share/perl5/PVE/Cluster.pm'
settled='test -z "$(dpkg --audit)" \
    && test "$(dpkg-query --show --showformat "\${db:Status-Abbrev}" pve-manager)" = "ii "'

# stand_in VERSION FROM: builds the packages of a version in n1's /root/VERSION, with the programs of our packages in FROM
stand_in() {
    version=$1 to=$dir/n1/root/root/$1 tree=$dir/n1/tree
    mkdir -p "$to" "$tree/DEBIAN" "$tree/usr/bin" "$tree/usr/lib/stand-in" "$tree/usr/lib/systemd/system" \
        "$tree/usr/share/man/man8" "$tree/usr/share/perl5/PVE"
    for program in pmxcfs pvecm; do
        dpkg-deb --fsys-tarfile "$2/$program"_*.deb | tar -x -C "$tree" "./usr/bin/$program"
        mv "$tree/usr/bin/$program" "$tree/usr/lib/stand-in"
    done
    if [ -n "${PMXCFS_PEER_BIN:-}" ]; then
        cp "$PMXCFS_PEER_BIN" "$tree/usr/lib/stand-in/pmxcfs"
        ldd "$PMXCFS_PEER_BIN" | awk '$3 ~ /^\// && $1 !~ /^lib[cm]\.so/ { print $3 }' \
            | xargs cp --target-directory "$tree/usr/lib/stand-in"
    fi
    cat >"$tree/usr/bin/pmxcfs" <<'END'
#!/bin/sh
case "$*" in *--metrics*) exit 1 ;; esac
LD_LIBRARY_PATH=/usr/lib/stand-in exec /usr/lib/stand-in/pmxcfs "$@"
END
    cat >"$tree/usr/bin/pvecm" <<'END'
#!/bin/sh
case "$*" in doctor* | leave* | link* | "node "* | *--purge*) exit 255 ;; esac
exec /usr/lib/stand-in/pvecm "$@"
END
    printf '#!/bin/sh\n' >"$tree/usr/bin/pveproxy"
    chmod 755 "$tree"/usr/bin/*
    cp tests/packages/pvestatd.py "$tree/usr/lib/stand-in"
    printf '[Service]\nExecStart=python3 /usr/lib/stand-in/pvestatd.py\n' \
        >"$tree/usr/lib/systemd/system/pvestatd.service"
    echo "$version" | gzip >"$tree/usr/share/man/man8/pmxcfs.8.gz"
    echo "# $version" >"$tree/usr/share/perl5/PVE/Cluster.pm"
    cat >"$tree/usr/lib/systemd/system/pve-cluster.service" <<'END'
[Unit]
Description=The Proxmox VE cluster filesystem
ConditionFileIsExecutable=/usr/bin/pmxcfs
Wants=corosync.service
Before=corosync.service
After=network.target
DefaultDependencies=no
Before=shutdown.target
Conflicts=shutdown.target

[Service]
ExecStart=/usr/bin/pmxcfs
KillMode=mixed
Restart=on-failure
TimeoutStopSec=10
Type=forking
PIDFile=/run/pve-cluster.pid

[Install]
WantedBy=multi-user.target
END
    control "$version" pve-cluster "corosync, libssl3, systemd"
    cat >"$tree/DEBIAN/postinst" <<'END'
#!/bin/sh
set -e
deb-systemd-helper enable pve-cluster.service >/dev/null || true
systemctl --system daemon-reload >/dev/null || true
deb-systemd-invoke "$(if [ -n "$2" ]; then echo restart; else echo start; fi)" pve-cluster.service >/dev/null || true
END
    cat >"$tree/DEBIAN/prerm" <<'END'
#!/bin/sh
set -e
[ "$1" != remove ] || deb-systemd-invoke stop pve-cluster.service >/dev/null || true
END
    chmod 755 "$tree/DEBIAN/postinst" "$tree/DEBIAN/prerm"
    dpkg-deb --root-owner-group -Znone --build "$tree" "$to" >/dev/null
    rm -r "$tree"
    for each in "pve-manager pve-cluster" "proxmox-ve pve-manager"; do
        mkdir -p "$tree/DEBIAN"
        control "$version" "${each% *}" "${each#* } (>= $version)"
        dpkg-deb --root-owner-group -Znone --build "$tree" "$to" >/dev/null
        rm -r "$tree"
    done
}

control() { # VERSION NAME DEPENDS
    printf 'Package: %s\nVersion: %s\nArchitecture: amd64\nMaintainer: none <none@localhost>\nDepends: %s\n%s\n' \
        "$2" "$1" "$3" 'Description: stand-in for a package of Proxmox VE' >"$tree/DEBIAN/control"
}
