# The commands of docs/first-cluster.md, typed one after the other, with the output that the page shows. The hosts are
# plain, and those of a careful admin. Then come the web page, new keys and the purge.
# shellcheck shell=sh # sourced by tests/packages.sh

page=docs/first-cluster.md
# What a plain host never changes.
off_limits="($inventory) | grep -e /root/.ssh -e /etc/ssh -e /etc/cron.d"
ports="ss -Hlntup | grep -v nginx | awk '{ sub(/.*:/, \"\", \$5); print \$1, \$5 }' | sort -u"

# Checks the files and ports of the hosts that are running.
are_plain() {
    for each in n1 n2 n3; do
        [ -e "$dir/$each/init" ] || continue
        on $each "$off_limits" | diff "$dir/$each/off-limits" - >&2 || fail "SSH or cron has changed on $each"
        {
            cat "$dir/$each/ports"
            [ ! -e "$dir/$each/root/etc/corosync/corosync.conf" ] || printf 'tcp 8006\nudp 5404\nudp 5405\nudp 5412\n'
        } | sort -u >"$dir/$each/root/tmp-ports"
        await 30 "the ports of $each" $each "$ports | diff /tmp-ports -"
    done
}

log "$page"
echo old >"$dir/archive"
for number in 1 2 3; do
    name=n$number
    remove $name
    make "$number"
    # As Debian's installer writes it.
    printf '127.0.0.1 localhost\n127.0.1.1 %s\n' $name >"$dir/$name/root/etc/hosts"
    printf 'PermitRootLogin no\nPasswordAuthentication no\n' >"$dir/$name/root/etc/ssh/sshd_config.d/hardening.conf"
    cp "$target"/debian/*.deb "$dir/$name/root/root"
    boot $name
    await 60 "$name is up" $name 'systemctl is-active --quiet multi-user.target'
    check "root has no password" $name 'usermod --password "*" root'
    install_dependencies $name
    check "it has the tutorial's other packages" $name 'apt-get -q -y install nginx curl'
    [ $name != n2 ] || check "it has no sshd at all" $name 'apt-get -q -y purge openssh-server'
    note_files $name
    on $name "$off_limits" >"$dir/$name/off-limits"
    on $name "$ports" >"$dir/$name/ports"
done

number=0 wrong=""
: >"$dir/page.log"
for name in $(python3 tests/packages/typed.py "$page"); do
    number=$((number + 1))
    if [ ! -e "$dir/$name/init" ]; then
        for off in n1 n2 n3; do
            [ -e "$dir/$off/init" ] || boot "$off"
        done
        for on in n1 n2 n3; do
            await 90 "$on has quorum" "$on" "$mounted && $quorate"
        done
    fi
    python3 tests/packages/typed.py "$page" "$number" "$(cat "$dir/$name/init")" "$dir/page.log" || wrong=1
    # The host of a 'systemctl poweroff' is off before the next command is typed.
    case "$(on "$name" 'systemctl is-system-running' 2>/dev/null)" in
        starting | running | degraded) ;;
        *) ended "$name" 60 ;;
    esac
    are_plain
done
[ -z "$wrong" ] || fail "the page and the hosts differ"
! grep -i -e guest -e proxmox -e ssh "$dir/page.log" | grep -v -e openssh- -e 'Created symlink' >&2 || fail "messages speak of a drop-in"

log "new keys, and the web page"
refuse "www-data reads nothing" n1 'runuser -u www-data cat /etc/pve/local/pve-ssl.key'
check "the keys are replaced" n1 'pvecm rotate-keys'
check "all members are plain" n2 'pvecm doctor --json | grep "all members are plain"'
link=$(on n2 'pvecm login')
PLAYWRIGHT=$(realpath "$target/tmp/page/node_modules/playwright-core/index.mjs") \
    nsenter --target "$(cat "$dir/n1/init")" --net node tests/suites/pvecm/page/plain.js "$link" --remote ||
    fail "the web page"
refuse "no log has the link's secret" n2 "(journalctl; cat /var/log/pve/tasks/*/* /etc/pve/.clusterlog) | grep -F ${link#*=}"
are_plain

log "leave and purge"
boot n3
await 60 "n3 is up" n3 'systemctl is-active --quiet pvecm-serve'
for name in n3 n2 n1; do
    check "$name stops sharing nginx's files" $name 'pmxcfs unshare nginx'
    check "it leaves" $name 'pvecm leave --yes'
    are_plain
    check "its packages are purged" $name 'apt-get -q -y purge pvecm pmxcfs corosync-lite'
    are_plain
    has_noted_files $name
done
