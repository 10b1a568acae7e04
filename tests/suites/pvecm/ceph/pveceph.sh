#!/bin/sh
# Stands in for two commands of Proxmox VE, with Ceph's own tools and without authentication:
#   pveceph mon create [--mon-address ADDRESS]
#   pveceph mon destroy NAME
set -eu
conf=/etc/pve/ceph.conf
case "$1 $2" in
    "mon create")
        name=$(hostname) address=${4:-$(hostname -i)}
        if grep -q '^\[mon\.' $conf; then
            ceph mon getmap -o /run/monmap
        else
            monmaptool --create --fsid "$(sed -n 's/.*fsid = //p' $conf)" /run/monmap
        fi
        monmaptool --addv "$name" "[v2:$address:3300,v1:$address:6789]" /run/monmap
        mkdir -p /run/ceph "/var/lib/ceph/mon/ceph-$name"
        ceph-mon --mkfs -i "$name" --monmap /run/monmap
        sed -i "/mon_host/s/\$/ $address/" $conf
        printf '[mon.%s]\n\tpublic_addr = %s\n' "$name" "$address" >>$conf
        systemctl start monitor
        ;;
    "mon destroy")
        # Proxmox VE's command also needs the monitor's own node, and quorum there.
        test -d "/var/lib/ceph/mon/ceph-$3"
        touch $conf
        address=$(ceph-conf --name "mon.$3" --lookup public_addr)
        ceph mon remove "$3"
        systemctl stop monitor
        sed -i -e "/^\[mon\.$3]/,+1d" -e "/mon_host/s/ $address\b//" $conf
        rm -r "/var/lib/ceph/mon/ceph-$3"
        ;;
    *) exit 2 ;;
esac
