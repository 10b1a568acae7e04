# Measures rollouts on three hosts: of one site for nginx, and of 1,000 and 10,000 files of 1 KiB without a unit.
# shellcheck shell=sh # sourced by tests/packages.sh

. tests/packages/lib/services.sh
three_hosts nginx python3

# timed WHAT NAME COMMAND: runs the command on n1, and prints the time from its end to that of the rollout
timed() {
    on n1 "$3 && start=\$(date +%s%3N) && pmxcfs shares wait $2 >/dev/null 2>&1 &&
        echo \"   $1: \$((\$(date +%s%3N) - start)) ms, at a load of \$(cut -d ' ' -f 1 /proc/loadavg)\"" || fail "$1"
}

log "nginx"
for each in $all; do check "it is shared" "$each" "set -e; $(recipe services.md nginx)"; done
for run in 1 2 3; do
    timed "one site" nginx "echo 'server { listen 8080; return 200 $run; }' >/etc/pve/nginx/site.conf"
done

for count in 1000 10000; do
    name=files$count
    log "$count files"
    for each in $all; do check "they are shared" "$each" "pmxcfs share $name /srv/$name --no-unit"; done
    # Nothing rolls out before all files are there.
    timed "all new" $name "pmxcfs lock pmxcfs-watch@$name -- python3 -c 'if True:
        import os
        for number in range($count):
            with open(f\"/etc/pve/$name/{number}.conf\", \"wb\") as file:
                file.write(os.urandom(1024))'"
    for run in 1 2 3; do timed "one changed" $name "echo $run >/etc/pve/$name/0.conf"; done
    for each in $all; do
        on "$each" "test \$(ls /srv/$name | wc -l) = $count && diff -r /etc/pve/$name /srv/$name &&
            awk '/VmHWM/ { print \"   peak memory of the watch on $each: \" \$2 \" KiB\" }' \
                /proc/\$(systemctl show --value -p MainPID pmxcfs-watch@$name)/status" || fail "the copy on $each differs"
    done
done
