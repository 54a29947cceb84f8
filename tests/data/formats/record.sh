#!/usr/bin/env bash
# Records the data directories of a release. It skips each scenario whose sample exists.
#
# Usage: record.sh RELEASE DIRECTORY-WITH-THE-RELEASE'S-PROGRAMS
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")
out=$here/$1 bin=$(readlink -f "$2") work=$(mktemp -d)
# The clock of the servers begins at this time, and moves only in `at`.
epoch=1600000000
history=(--appendonly yes --aof-history-seconds 86400)
declare -A pids
trap 'kill -KILL "${pids[@]}" 2>/dev/null || true; rm -rf "$work"' EXIT
cd "$work"

cc -shared -fPIC -o clock.so -x c - <<END
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
int clock_gettime(clockid_t clock, struct timespec *now) {
    struct stat file;
    if (clock != CLOCK_REALTIME || stat("$work/clock", &file) != 0) return syscall(SYS_clock_gettime, clock, now);
    *now = file.st_mtim;
    return 0;
}
END

await() {
    for _ in {1..600}; do
        if "$@"; then return; fi
        sleep 0.1
    done
    echo "record.sh: timed out: $*" >&2
    exit 1
}

cli() { "$bin/redis-cli" -p "$@"; }

# says PORT PATTERN COMMAND...: succeeds if the reply matches.
says() { [[ $(cli "$1" "${@:3}") =~ $2 ]]; }

# send PORT COMMAND...: runs commands, each of which is one argument and must succeed.
send() {
    local replies
    replies=$(printf '%s\n' "${@:2}" | cli "$1" --no-raw)
    if grep -F '(error)' <<<"$replies" >&2; then exit 1; fi
}

# at SECOND: sets the clock.
at() {
    touch -d "@$((epoch + $1))" clock
    for port in "${!pids[@]}"; do await says "$port" "^$((epoch + $1))" time; done
}

# launch PORT ARGUMENT...: starts a server or a sentinel in the directory PORT.
launch() {
    mkdir -p "$1"
    : >"$1.log"
    env -C "$1" LD_PRELOAD="$work/clock.so" "$bin/redis-server" "${@:2}" --port "$1" >>"$1.log" &
    pids[$1]=$!
    await grep -qE 'Ready to accept|Sentinel ID' "$1.log"
}

start() { launch "$1" --bind 127.0.0.1 --save '' --repl-diskless-sync-delay 0 "${@:2}"; }

# end SIGNAL PORT...
end() {
    for port in "${@:2}"; do kill "-$1" "${pids[$port]}"; done
    for port in "${@:2}"; do
        wait "${pids[$port]}" 2>/dev/null || true
        unset "pids[$port]"
    done
}

idle() {
    await says "$1" 'aof_rewrite_in_progress:0.*aof_rewrite_scheduled:0' info persistence
    # The checksums follow the last write.
    sleep 1
}

follow() {
    send "$1" "REPLICAOF 127.0.0.1 $2"
    await says "$1" master_link_status:up info replication
    idle "$1"
}

# keep PORT SAMPLE: copies the directory of a server, without its lock files.
keep() {
    mkdir -p "$out/$2"
    cp -rT "$1" "$out/$2"
    find "$out/$2" -name '*.lock' -delete
}

all-types() {
    local commands query
    mapfile -t commands <"$here/all-types.commands"
    start 1701 --appendonly yes
    send 1701 "${commands[@]}" SAVE
    idle 1701
    keep 1701 all-types/logged
    while read -r query; do
        printf '> %s\n< %s\n' "$query" "$(cli 1701 <<<"$query" | xargs -d '\n')"
    done <"$here/all-types.queries" >"$out/all-types/replies.txt"
    for base in yes:rdb-base no:text-base; do
        send 1701 "CONFIG SET aof-use-rdb-preamble ${base%:*}" BGREWRITEAOF
        idle 1701
        keep 1701/appendonlydir "all-types/${base#*:}/appendonlydir"
    done
}

new-installation() {
    start 1701 --appendonly yes --save '3600 1'
    end KILL 1701
    keep 1701 new-installation
}

snapshot-only() {
    start 1701 --save '3600 1'
    send 1701 'SET key value'
    end TERM 1701
    keep 1701 snapshot-only
}

enabled-aof() {
    start 1701
    send 1701 'SET key old' 'CONFIG SET appendonly yes'
    idle 1701
    send 1701 'SET key new'
    idle 1701
    end KILL 1701
    keep 1701 enabled-aof
}

diverged-files() {
    start 1701 --appendonly yes
    send 1701 'SET key shared' SAVE "SET in-aof $(printf '%01000d' 0)"
    end TERM 1701
    start 1701
    send 1701 'SET in-snapshot 1' SAVE
    end TERM 1701
    keep 1701 diverged-files
}

kept-copies() {
    start 1702
    send 1702 'SET key of-the-snapshot' SAVE
    start 1701 --appendonly yes
    send 1701 'SET key of-the-aof'
    end TERM 1701
    start 1701
    cp 1702/dump.rdb 1701
    send 1701 'SET key current' SAVE 'CONFIG SET appendonly yes'
    idle 1701
    end TERM 1701
    keep 1701 kept-copies
}

leftover-aof() {
    start 1702 --appendonly yes
    send 1702 'SET key old'
    end TERM 1702
    mkdir 1701
    cp 1702/appendonlydir/*.incr.aof 1701/appendonly.aof
    start 1701 --appendonly yes
    send 1701 'SET key new' BGREWRITEAOF
    idle 1701
    cp 1702/appendonlydir/*.incr.aof 1701/appendonly.aof
    end TERM 1701
    keep 1701 leftover-aof
}

presync() {
    start 1701
    send 1701 'SET key of-the-master'
    start 1702 "${history[@]}"
    start 1703 --save '3600 1'
    for port in 1702 1703; do send "$port" 'SET lost value'; done
    # After this restart, the server does not know whether it was replaced.
    at 10
    end TERM 1702
    start 1702 "${history[@]}"
    at 20
    for port in 1702 1703; do follow "$port" 1701; done
    at 30
    send 1702 'CONFIG SET appendonly no' 'CONFIG SET appendonly yes'
    idle 1702
    end TERM 1702 1703
    keep 1702 presync/aof
    keep 1703 presync/snapshot
}

stopped-pair() {
    start 1701 --appendonly yes
    start 1702 --appendonly yes
    follow 1701 1702
    send 1702 'SET key old' 'WAIT 1 0' 'FAILOVER'
    await says 1702 master_link_status:up info replication
    send 1701 'SET key new' 'WAIT 1 0' 'PUBLISH channel message' 'WAIT 1 0'
    end TERM 1701
    end TERM 1702
    keep 1701 stopped-pair/master
    keep 1702 stopped-pair/replica
}

promoted-pair() {
    start 1701 --appendonly yes
    start 1702 --appendonly yes
    follow 1702 1701
    send 1701 'SET key new' 'WAIT 1 0'
    end TERM 1701
    send 1702 'REPLICAOF NO ONE'
    end TERM 1702
    keep 1702 promoted-pair/master
    keep 1701 promoted-pair/replica
}

undo-marks() {
    start 1701 "${history[@]}"
    send 1701 'MSET long-prefix:a 1 long-prefix:b 1 c 1 expired 1 removed 1' 'SADD pool x y' 'HSET hash sum 10'
    at 10
    send 1701 'MSET long-prefix:a 2 long-prefix:b 2 c 2'
    at 20
    send 1701 'MSET long-prefix:a 3 c 3'
    at 21
    cli 1701 --undo --from $((epoch + 10)) --until $((epoch + 11)) --pattern 'long-prefix:*' --yes >/dev/null
    at 30
    send 1701 'SPOP pool 2'
    at 40
    send 1701 "PEXPIREAT expired $((epoch + 50))900" "PEXPIREAT removed $((epoch + 50))900"
    at 50
    send 1701 'DEL removed'
    at 51
    send 1701 'GET expired'
    at 60
    send 1701 'DEL hash'
    at 70
    send 1701 'HINCRBYFLOAT hash sum 2'
    at 80
    send 1701 'SET session 1'
    at 90
    send 1701 'UNLINK session'
    at 100
    send 1701 'DEL session' BGREWRITEAOF
    idle 1701
    end TERM 1701
    keep 1701 undo-marks
}

recovered-snapshot() {
    start 1701 "${history[@]}"
    send 1701 'SET deleted 1' 'SELECT 1' 'SET flushed 1' FLUSHDB 'SELECT 0' 'DEL deleted'
    end TERM 1701
    mkdir 1702
    "$bin/redis-server" --recover 1701/appendonlydir --until last-flush --output 1702/dump.rdb >/dev/null
    keep 1702 recovered-snapshot
}

users() {
    local users=('ACL SETUSER app on >app-password ~app:* %R~shared:* &news +@read +set (~other:* +del)'
        'ACL SETUSER disabled off >app-password +@all')
    mkdir 1701 1702
    # A rewrite stores the absolute path of `dir`.
    printf 'dir /tmp\nsave ""\nrequirepass password\n' >1701/redis.conf
    launch 1701 redis.conf --bind 127.0.0.1
    send 1701 'AUTH password' "${users[@]}" 'ACL SETUSER default -flushall' 'CONFIG SET maxmemory 100mb' 'CONFIG REWRITE'
    touch 1702/users.acl
    start 1702 --aclfile users.acl
    send 1702 "${users[@]}" 'ACL SETUSER default >password -flushall' 'ACL SAVE'
    keep 1701 users
    keep 1702 users
}

# monitor SETTING...: starts three sentinels for the master 1701.
monitor() {
    for port in 1711 1712 1713; do
        mkdir "$port"
        printf '%s\n' 'dir /tmp' 'bind 127.0.0.1' 'sentinel monitor m 127.0.0.1 1701 2' "$@" >"$port/sentinel.conf"
        launch "$port" sentinel.conf --sentinel
    done
    for port in 1711 1712 1713; do await says "$port" 'slaves=[1-9],sentinels=3' info sentinel; done
}

sentinel-group() {
    start 1701 --appendonly yes
    start 1702 --appendonly yes
    follow 1702 1701
    send 1701 'SET key value' 'WAIT 1 0'
    monitor 'sentinel down-after-milliseconds m 4000'
    await says 1711 OK sentinel failover m
    await says 1701 master_link_status:up info replication
    await grep -qs 1701 1702/sentinel-lease-1702
    end KILL 1711 1712 1713 1701 1702
    printf '%s\n' 'requirepass password' 'sentinel discovery no' >>1711/sentinel.conf
    launch 1711 sentinel.conf --sentinel
    send 1711 'AUTH password' 'SENTINEL FLUSHCONFIG'
    keep 1702 sentinel-group/1702
    keep 1711 sentinel-group/1711
}

strict-lease() {
    start 1701 --appendonly yes
    start 1702
    follow 1702 1701
    send 1701 'SET key value'
    monitor 'sentinel lease m yes'
    await grep -qs 1702 1701/sentinel-lease-1701
    end KILL 1701
    keep 1701 strict-lease/1701
}

durable-group() {
    # With another fsync policy, the group file would have the boot ID of this machine.
    for port in 1701 1702 1703; do start "$port" --appendonly yes --appendfsync always --min-replicas-to-ack 1; done
    follow 1702 1701
    follow 1703 1701
    monitor
    await says 1701 ack_guarantee:1 info replication
    send 1701 'SET key value' 'WAIT 2 0'
    for port in 1711 1712 1713; do await grep -qs ack-group-id "$port/sentinel.conf"; done
    end TERM 1711 1712 1713
    end TERM 1701
    end TERM 1702 1703
    for port in 1701 1702 1703 1711 1712 1713; do keep "$port" "durable-group/$port"; done
}

# The hash tags {b}, {c} and {f} begin on 1701, and {a} on 1702.
cluster() {
    export REDISCLI_AUTH=password
    for port in 1701 1702 1703; do start "$port" "${history[@]}" --cluster-enabled yes --requirepass password; done
    send 1701 'CLUSTER SET-CONFIG-EPOCH 1' 'CLUSTER ADDSLOTSRANGE 0 8191'
    send 1702 'CLUSTER SET-CONFIG-EPOCH 2' 'CLUSTER ADDSLOTSRANGE 8192 16383'
    send 1701 'CLUSTER MEET 127.0.0.1 1702' 'CLUSTER MEET 127.0.0.1 1703'
    local first second
    first=$(cli 1701 cluster myid) second=$(cli 1702 cluster myid)
    await says 1703 OK cluster replicate "$first"
    await says 1703 master_link_status:up info replication
    for port in 1701 1702 1703; do
        await says "$port" cluster_bus_access:closed info cluster
        await says "$port" 'cluster_state:ok.*cluster_voters:3' cluster info
    done
    send 1701 'FT.CREATE i SCHEMA t TAG' 'HSET {b}key t x' 'HSET {c}key t x' "MSET $(echo '{f}'{1..30}' 1') {f}left 1"
    send 1702 'HSET {a}key t x' 'CLUSTER MIGRATION IMPORT 7365 7365'
    await says 1701 '^MOVED' exists '{c}key'
    await says 1702 '^1' exists '{c}key'
    cli 1701 --cluster backup 127.0.0.1:1701 backup >/dev/null
    at 10
    send 1702 "CLUSTER SETSLOT 3168 IMPORTING $first"
    send 1701 "CLUSTER SETSLOT 3168 MIGRATING $second" \
        "MIGRATE 127.0.0.1 1702 '' 0 60000 AUTH password KEYS $(echo '{f}'{1..30})" 'WAIT 1 0'
    at 20
    idle 1701
    # The files of an idle node are those that a crash leaves.
    for port in 1701 1702 1703; do keep "$port" "cluster/$port"; done
    end TERM 1701
    end TERM 1702 1703
    for port in 1701 1702 1703; do keep "$port" "cluster/stopped/$port"; done
    keep backup cluster/backup
    unset REDISCLI_AUTH
}

# One of three masters has voted for a replica, which has not reported the result.
open-vote() {
    for port in 1701 1702 1703 1704; do
        start "$port" --appendonly yes --cluster-enabled yes
        send "$port" "CLUSTER SET-CONFIG-EPOCH $((port - 1700))"
    done
    send 1702 'CLUSTER ADDSLOTS 0'
    send 1703 'CLUSTER ADDSLOTS 1'
    send 1701 'CLUSTER ADDSLOTSRANGE 2 16383' 'CLUSTER MEET 127.0.0.1 170'{2,3,4}
    await says 1704 OK cluster replicate "$(cli 1701 cluster myid)"
    await says 1704 master_link_status:up info replication
    for port in 1701 1702 1703 1704; do
        await says "$port" 'cluster_state:ok.*cluster_known_nodes:4' cluster info
        await says "$port" slave cluster nodes
    done
    send 1701 'SET key value' 'WAIT 1 0'
    idle 1701
    kill -STOP "${pids[1701]}" "${pids[1703]}"
    send 1704 'CLUSTER FAILOVER FORCE'
    await grep -qs openVote 1702/nodes.conf
    end KILL 1702 1704 1701 1703
    for port in 1701 1702 1703; do keep "$port" "open-vote/$port"; done
}

for scenario in all-types new-installation snapshot-only enabled-aof diverged-files kept-copies leftover-aof presync \
    stopped-pair promoted-pair recovered-snapshot users sentinel-group strict-lease durable-group open-vote undo-marks \
    cluster; do
    [ ! -e "$out/$scenario" ] || continue
    echo "$scenario"
    at 0
    "$scenario"
    end KILL "${!pids[@]}"
    rm -rf 17??
done
