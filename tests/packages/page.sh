# The commands of docs/first-cluster.md, typed one after the other, with the output that the page shows.
# shellcheck shell=sh # sourced by tests/packages.sh

page=docs/first-cluster.md

log "$page"
echo old >"$dir/archive"
for number in 1 2 3; do
    remove "n$number"
    make "$number"
    # As Debian's installer writes it.
    printf '127.0.0.1 localhost\n127.0.1.1 n%s\n' "$number" >"$dir/n$number/root/etc/hosts"
    boot "n$number"
    await 60 "n$number is up" "n$number" 'systemctl is-active --quiet multi-user.target'
    check "n$number has the packages" "n$number" 'cp /packages/*.deb /root'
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
done
[ -z "$wrong" ] || fail "the page and the hosts differ"
