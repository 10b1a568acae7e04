#!/bin/bash
# record.sh PROGRAM: prints the output, the errors and the exit code of each subcommand that needs no cluster.
# It needs root, and works in its own namespaces: as the node n1, with an empty /run and /var/lib.
set -eu
[ -n "${IS_APART:-}" ] || exec env IS_APART=1 unshare --mount --uts --net --pid --fork --mount-proc "$0" "$@"
program=$(realpath "$1")
vectors=$(realpath "$(dirname "$0")/..")
export TZ=UTC COLUMNS=100 LC_ALL=C
unset JOURNAL_STREAM NOTIFY_SOCKET
hostname n1
ip link set lo up
ip link add n1 type veth peer name unused
ip address add 10.0.0.1/24 dev n1
ip link set n1 up
ip link set unused up
exec 3<"$program" 4<"$vectors"
mount -t tmpfs none /run
mount -t tmpfs none /var/lib
mkdir /run/bin /run/work
cp /proc/self/fd/3 /run/bin/pmxcfs
cp -r /proc/self/fd/4/{0.1.4,0.1.5,0.1.6,backups,config-db} /run/work
PATH=/run/bin:$PATH
cd /run/work

# What the daemon and the commands stamp with the present time. The samples' times stay.
now=""
show() {
    sed -E -e 's/(config|before-[a-z]+|replaced)-[0-9]{10}/\1-SECONDS/g' -e "$now" -e "s/^/$1/" -e 's/ +$//' -e "\$a\\" "$2"
}

# Runs each line of standard input in a shell. In the recording, '|' marks output and '!' marks errors.
record() {
    local line code
    while IFS= read -r line; do
        code=0
        { bash -c "$line" </dev/null >/run/out 2>/run/err || code=$?; } 2>/dev/null
        echo "\$ $line"
        show '| ' /run/out
        show '! ' /run/err
        [ $code = 0 ] || echo "exit code $code"
    done
}

for command in "" access "access set" "access remove" backup cat check conflicts "conflicts "{show,take,merge} deploy \
    deploys "deploys "{diff,get,undo} export \
    history "history "{show,diff,restore,forget} import lock locks ls repair replace restore restore-host rollout share \
    shares "shares "{wait,retry} stop-waiting unshare watch; do
    echo "pmxcfs ${command:+$command }--help"
done | record

record <<'END'
pmxcfs -h
pmxcfs histroy
pmxcfs status --json
pmxcfs undo
pmxcfs --nothing
pmxcfs -l check
pmxcfs lock job true
pmxcfs ls ''
pmxcfs repair --json
pmxcfs history forget
pmxcfs history forget motd --stdin
pmxcfs backup --keep 2
pmxcfs conflicts take offline
pmxcfs check
pmxcfs check config-db/cluster.db
pmxcfs check config-db/cluster.db --json
pmxcfs check --database backups/export.tar
pmxcfs check backups/export.tar --output-format json
pmxcfs check 0.1.6/backup.tar.gz
pmxcfs check backups/export.tar --from nothing
pmxcfs check backups/README.md
pmxcfs check backups/README.md --json
pmxcfs ls --database backups/backup.db
pmxcfs ls -r nodes --database backups/export.tar
pmxcfs ls nodes --json --database backups/backup.db
pmxcfs ls nothing --database backups/backup.db
pmxcfs ls nothing --json --database backups/backup.db
pmxcfs cat motd --database backups/backup.db
pmxcfs cat motd --json --database - <backups/backup.db
pmxcfs cat nodes --database backups/backup.db
pmxcfs cat nothing --json --database backups/backup.db
pmxcfs history --database 0.1.4
pmxcfs history --json --database 0.1.4 | tail -n 30
pmxcfs history motd --database 0.1.4
pmxcfs history motd --all --json --database 0.1.4
pmxcfs history db --database 0.1.4
pmxcfs history db --json --database 0.1.4
pmxcfs history nothing --database 0.1.4
pmxcfs history --database -
pmxcfs history show motd 74 --database 0.1.4
pmxcfs history show motd 74 --json --database 0.1.4
pmxcfs history show motd 1 --database 0.1.4
pmxcfs history show db 37 --database 0.1.4
pmxcfs history diff motd --database 0.1.4
pmxcfs history diff motd 20 --json --database 0.1.4
pmxcfs history restore motd --database 0.1.4
pmxcfs history restore motd 20 --before 30 --database 0.1.4
pmxcfs history restore motd 20 --database 0.1.4
pmxcfs history restore db --before 70 --database 0.1.4
pmxcfs history forget motd --yes --database 0.1.4
pmxcfs conflicts
pmxcfs conflicts --database backups/backup.db
pmxcfs conflicts --json --database backups/backup.db
pmxcfs access
pmxcfs locks
pmxcfs shares
pmxcfs stop-waiting
pmxcfs watch motd
pmxcfs backup copy.db --database backups/backup.db
pmxcfs backup copy.db --database backups/backup.db
pmxcfs backup copy.xz --database backups/backup.db
pmxcfs export copy.tar.gz --database copy.db
pmxcfs export - --database copy.db | tar -t
pmxcfs repair copy.db
pmxcfs repair -
mkdir new && pmxcfs restore backups/export.tar --database new
pmxcfs restore 0.1.5/before.db --database new
pmxcfs restore backups/README.md --database new
pmxcfs import backups/export.tar --database new
pmxcfs restore-host nothing
END

# A standalone node with the files of a sample, and two conflicts.
now='s/[0-9]{4}-[0-9]{2}-[0-9]{2}[ T][0-9:]{8}Z?/TIME/g; s/"(time|refreshed)": ?[0-9]{10}/"\1": TIME/g'
mkdir db mnt
cp backups/backup.db db/config.db
cp -r backups/history db
pmxcfs -l --group root --mountpoint mnt --database-dir db --runtime-dir /run/pve-cluster --corosync-conf none 2>/dev/null
mkdir -p mnt/priv/conflicts mnt/dir
printf '1\n2\n3\n4\n5\n' >mnt/dir/list
printf '1\n2\n3\n4\nfive\n' >mnt/dir/list
conflict() {
    local file
    file=mnt/priv/conflicts/$(printf '%s\0write%b' "$1" "$2" | sha256sum | cut -c -16)
    printf '%b' "$2" >"$file.data"
    printf 'pmxcfs conflict 1\npath: %s\nchange: write\nreason: why\nnode: n3\ntime: 9\n' "$1" >"$file"
}
conflict motd 'offline\n'
conflict dir/list 'one\n2\n3\n4\n5\n'
export at="--mountpoint mnt" db="--database db"

record <<'END'
pmxcfs conflicts $at
pmxcfs conflicts --json $at
pmxcfs conflicts show $at
pmxcfs conflicts show motd --json $at
pmxcfs conflicts show nothing $at
pmxcfs conflicts merge dir/list --dry-run $at $db
pmxcfs conflicts take offline motd --yes $at
pmxcfs conflicts take cluster --all $at
pmxcfs conflicts take cluster --all $at
pmxcfs history restore motd "$(pmxcfs history motd --json $db | grep -m 1 '"version"' | tr -dc 0-9)" --dry-run $at $db
pmxcfs history restore motd "$(pmxcfs history motd --json $db | grep -m 1 '"version"' | tr -dc 0-9)" $at $db
pmxcfs history restore mnt --before 20 --dry-run $at $db
pmxcfs history restore mnt --before 20 --delete $at $db
pmxcfs history restore mnt --before 20 --delete --yes $at $db
pmxcfs history restore mnt --before 20 $at $db
pmxcfs history restore mnt --before 9999 $at $db
pmxcfs history restore mnt --at 2001-01-01 $at $db
pmxcfs history restore nothing --before 20 $at $db
pmxcfs history forget motd --dry-run $at $db
pmxcfs history forget motd $at $db
pmxcfs replace backups/backup.db --dry-run $at $db
pmxcfs replace backups/backup.db $at $db
pmxcfs replace backups/export.tar nodes --keep-newer --yes $at $db
pmxcfs replace backups/backup.db --yes $at $db
pmxcfs replace backups/backup.db --yes $at $db
pmxcfs replace backups/backup.db nothing $at $db
pmxcfs restore backups/backup.db $db 2>&1 | sed -E 's/process [0-9]+/process PID/'
pmxcfs access $at
pmxcfs access set web root 0644 $at
pmxcfs access set web root 0666 $at
pmxcfs access $at
pmxcfs access --json $at
pmxcfs access remove web $at
pmxcfs access remove web $at
pmxcfs locks $at $db
pmxcfs lock job $at -- pmxcfs locks $at $db
pmxcfs lock job $at -- pmxcfs locks --json $at $db
pmxcfs lock job $at -- pmxcfs lock -n job $at -- true
pmxcfs lock job $at -- nothing
pmxcfs lock a/b $at -- true
pmxcfs shares $at
pmxcfs shares --json $at
pmxcfs deploy web backups $at
pmxcfs deploy web nothing $at
pmxcfs stop-waiting $at
pmxcfs watch .members $at
pmxcfs watch motd --initial $at -- sh -c 'tr "\0" "\n"; kill $PPID'
END
