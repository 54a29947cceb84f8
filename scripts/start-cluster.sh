#!/usr/bin/env bash
# Starts a cluster on this machine and manages it:
#
#   start-cluster.sh --masters N --replicas R --port P --dir D [--password] [--bin DIR]
#   start-cluster.sh status|stop|clean --dir D
#
#   --masters, --replicas   number of masters, and of replicas per master (default: 3 and 1)
#   --port                  port of the first node; the others count up, and each also uses its port + 10000 (default: 7000)
#   --dir                   directory that holds one subdirectory per node
#   --password              prompts for a password, or reads it from standard input
#   --bin                   where redis-server and redis-cli are (default: this script's directory, ../bin, ../target/release)
#
# It can be run again at any time: it starts stopped nodes and leaves running ones alone. `status` shows the state of the
# nodes, `stop` stops them, and `clean` removes their data and all other files that this script created.
# It needs bash and those two programs.
set -euo pipefail
# The password of the cluster is the only one that counts here.
unset REDISCLI_AUTH

usage() { sed -n '2,16s/^# \{0,1\}//p' "$0"; }

fail() {
    echo "start-cluster: $*" >&2
    exit 1
}

# How long the cluster may take, in seconds.
patience=60
host=127.0.0.1
# Also where a link leads to this script.
here=$(dirname "$(readlink -f "$0")")
verb=start masters= replicas= base= dir= bin= password= has_password=

read_arguments() {
    case ${1:-} in
        start | status | stop | clean) verb=$1 && shift ;;
    esac
    while [ $# -gt 0 ]; do
        case $1 in
            --masters | --replicas | --port | --dir | --bin) [ $# -gt 1 ] || fail "$1 needs a value" ;;
        esac
        case $1 in
            --masters) masters=$(number "$1" "$2") && shift ;;
            --replicas) replicas=$(number "$1" "$2") && shift ;;
            --port) base=$(number "$1" "$2") && shift ;;
            --dir) dir=$2 && shift ;;
            --bin) bin=$2 && shift ;;
            --password) has_password=yes ;;
            -h | --help) usage && exit 0 ;;
            *)
                [ -z "$has_password" ] || fail "--password takes no value, because other users can see command lines; it prompts for the password"
                fail "unknown argument '$1'; see --help"
                ;;
        esac
        shift
    done
    [ -n "$dir" ] || fail "--dir is missing: name the directory of the cluster"
}

number() {
    [[ $2 =~ ^[0-9]{1,5}$ ]] || fail "$1 needs a number, not '$2'"
    echo $((10#$2))
}

# quoted TEXT: as redis.conf wants it.
quoted() {
    local text=${1//\\/\\\\}
    printf '"%s"' "${text//\"/\\\"}"
}

# What D holds is told by its file "cluster", so that the other verbs need no more than --dir.
read_plan() {
    local name value
    [ -f "$dir/cluster" ] || return 1
    dir=$(cd "$dir" && pwd -P)
    while IFS='=' read -r name value; do
        case $name in
            masters | replicas | base)
                [ -z "${!name}" ] || [ "${!name}" = "$value" ] ||
                    fail "the cluster in $dir was made with --${name/base/port} $value: omit the option, or use another --dir"
                printf -v "$name" '%d' "$value"
                ;;
            made_dir) made_dir=$value ;;
        esac
    done <"$dir/cluster"
    set_ports
    read_password
}

set_ports() {
    count=$((masters * (1 + replicas)))
    ports=()
    for ((i = 0; i < count; i++)); do ports+=($((base + i))); done
}

# The password that the nodes have, as redis.conf or CONFIG REWRITE wrote it.
read_password() {
    local line text
    for line in "$dir"/"$base"/redis.conf; do [ -r "$line" ] || return 0; done
    while IFS= read -r line; do
        [[ $line == "requirepass "* ]] || continue
        text=${line#requirepass }
        if [[ $text == \"*\" ]]; then
            text=${text:1:-1}
            printf -v text '%b' "${text//\\\"/\\x22}"
        fi
        password=$text
    done <"$dir/$base/redis.conf"
}

make_plan() {
    local port made_dir=no
    masters=${masters:-3} replicas=${replicas:-1} base=${base:-7000}
    [ "$masters" -gt 0 ] || fail "a cluster has at least one master"
    set_ports
    [ "$count" -le 1000 ] || fail "$count nodes are too many for one machine"
    [ "$base" -gt 0 ] && [ $((base + count - 1 + 10000)) -le 65535 ] ||
        fail "--port $base is out of range: each node uses its port and its port + 10000, which must not exceed 65535"
    [ -d "$dir" ] || made_dir=yes
    mkdir -p "$dir"
    dir=$(cd "$dir" && pwd -P)
    [[ $dir != *[[:cntrl:]]* ]] || fail "the directory name contains a control character"
    for port in "${ports[@]}"; do
        [ ! -e "$dir/$port" ] || fail "$dir/$port already exists and was not created by this script"
    done
    printf '%s\n' "masters=$masters" "replicas=$replicas" "base=$base" "made_dir=$made_dir" >"$dir/cluster"
}

ask_password() {
    local given
    if [ -t 0 ]; then
        read -r -s -p "Password of the cluster: " given && echo
    else
        IFS= read -r given || [ -n "$given" ] || fail "--password reads standard input, but it was empty"
    fi
    [ -n "$given" ] && [[ $given != *[[:cntrl:]]* ]] || fail "a password has at least one character, and no control characters"
    [ "$1" = new ] || [ "$given" = "$password" ] || fail "the cluster in $dir has another password"
    password=$given
}

# configure PORT: the files of a node, unless they are there.
configure() {
    local folder=$dir/$1
    mkdir -p "$folder"
    [ ! -f "$folder/redis.conf" ] || return 0
    (
        # It may hold the password.
        umask 077
        {
            echo "# A node of the cluster in $dir, written by start-cluster.sh. It is read at each start of the node."
            printf '%s\n' "port $1" "bind $host" "daemonize yes" "dir $(quoted "$folder")" \
                "pidfile $(quoted "$folder/redis.pid")" "logfile $(quoted "$folder/redis.log")" \
                "appendonly yes" "cluster-enabled yes" "cluster-config-file nodes.conf"
            # Else a master waits some seconds for more replicas than there are.
            [ "$replicas" = 0 ] || echo "repl-diskless-sync-max-replicas $replicas"
            if [ -n "$password" ]; then
                # Any node may become a replica, so each needs both.
                printf '%s\n' "requirepass $(quoted "$password")" "masterauth $(quoted "$password")"
            fi
        } >"$folder/redis.conf.new"
        mv "$folder/redis.conf.new" "$folder/redis.conf"
    )
}

# runs PORT: whether a node does; its process is $pid.
runs() {
    local folder=$dir/$1 name= place
    pid=
    [ -r "$folder/redis.pid" ] || [ ! -e "$folder/redis.pid" ] || belongs_to_another "$1"
    { read -r pid <"$folder/redis.pid"; } 2>/dev/null || return 1
    [[ $pid =~ ^[0-9]+$ ]] || return 1
    place=$(readlink "/proc/$pid/cwd") || true
    { IFS= read -r -d '' name <"/proc/$pid/cmdline"; } 2>/dev/null || true
    # The number may be somebody else's by now.
    [[ $name == *redis-server* ]] || return 1
    # Only its own user and root may know where a process is. Its title has the port.
    [ -n "$place" ] || [[ "$name " != *":$1 "* ]] || belongs_to_another "$1"
    [ "$place" = "$folder" ]
}

belongs_to_another() { fail "node $1 was started by another user: do this as that user, or as root"; }

last_words() {
    local line last=
    while IFS= read -r line; do [ -z "$line" ] || last=$line; done 2>/dev/null <"$dir/$1/redis.log" || true
    echo "${last:-nothing}"
}

find_programs() {
    local folder
    for folder in ${bin:+"$bin"} "$here" "$here/../bin" "$here/../target/release"; do
        server=$folder/redis-server client=$folder/redis-cli
        [ ! -x "$server" ] || [ ! -x "$client" ] || return 0
        [ -z "$bin" ] || fail "redis-server and redis-cli are not both in $bin"
    done
    fail "no redis-server and redis-cli next to this script; name their directory with --bin, or build them: cargo build --release"
}

start_node() {
    local said
    configure "$1"
    runs "$1" && return
    said=$("$server" "$dir/$1/redis.conf" 2>&1) || fail "node $1 does not start: ${said:-$(last_words "$1")}"
}

# cli ARGUMENT...: redis-cli; the password is in its environment, which others do not see. $answer is all it says.
cli() {
    local is_good=0
    if [ -n "$password" ]; then
        answer=$(REDISCLI_AUTH=$password "$client" "$@" 2>&1 </dev/null) || is_good=1
    else
        answer=$("$client" "$@" 2>&1 </dev/null) || is_good=1
    fi
    return "$is_good"
}

# ask PORT WORD...: sends a node one command; false if it answers with an error, or not.
ask() { cli -h "$host" -p "$1" -e "${@:2}"; }

must() { ask "$@" || fail "node $1 refuses ${*:2}: $answer"; }

# field NAME: $value is what a line NAME:... of the answer says.
field() {
    local rest=$'\n'$answer
    value=
    [[ $rest == *$'\n'"$1:"* ]] || return 0
    rest=${rest#*$'\n'"$1:"}
    value=${rest%%$'\r'*}
}

# own_slots PORT: those of a node, in $slots.
own_slots() {
    local line
    slots=
    ask "$1" CLUSTER NODES || return 1
    while IFS= read -r line; do
        [[ ${line%$'\r'} =~ ^[^\ ]+\ [^\ ]+\ [^\ ]*myself[^\ ]*(\ [^\ ]+){5}\ (.*)$ ]] && slots=${BASH_REMATCH[2]}
    done <<<"$answer"
    return 0
}

# A look at the nodes, which also says the next thing that is to be done: $fault is what is not as it should be.
all_answer() {
    local port
    for port in "${ports[@]}"; do
        runs "$port" || { fault="node $port does not run; its log ends with: $(last_words "$port")" && return 1; }
        ask "$port" PING || { fault="node $port: $answer" && return 1; }
    done
}

all_are_well() {
    local port
    for port in "${ports[@]}"; do
        runs "$port" || { fault="node $port does not run; its log ends with: $(last_words "$port")" && return 1; }
        ask "$port" CLUSTER INFO || { fault="node $port: $answer" && return 1; }
        field cluster_state
        if [ "$value" != ok ]; then
            field cluster_slots_ok
            fault="node $port says cluster_state:fail; reachable masters serve $value of 16384 slots"
            return 1
        fi
        ask "$port" INFO replication || { fault="node $port: $answer" && return 1; }
        field master_link_status
        if [ -n "$value" ] && [ "$value" != up ]; then
            field master_link_error
            fault="replica $port has no link to its master${value:+: $value}"
            return 1
        fi
    done
    # Checked last, because each fault above also prevents a failover.
    if { [ "$masters" -lt 3 ] || uses_ack_groups; } && [ "$count" -ge 3 ] && [ "$count" -gt "$masters" ]; then
        for port in "${ports[@]}"; do
            ask "$port" CLUSTER INFO || { fault="node $port: $answer" && return 1; }
            field cluster_failover_possible
            [ "$value" = 1 ] || { fault="node $port says that no failover is possible" && return 1; }
        done
    fi
}

# until_true CHECK
until_true() {
    local end=$((SECONDS + patience))
    until "$1"; do
        [ "$SECONDS" -lt "$end" ] || fail "timed out after $patience s: $fault"
        sleep 0.1
    done
}

form() {
    local i port member= places=()
    for port in "${ports[@]}"; do
        places+=("$host:$port")
        must "$port" CLUSTER INFO
        field cluster_slots_assigned
        [ "$value" != 16384 ] || member=${member:-$port}
    done
    if [ -z "$member" ]; then
        # An earlier run may have been interrupted. It has left no keys.
        for port in "${ports[@]}"; do
            must "$port" DBSIZE
            [ "$answer" = 0 ] ||
                fail "node $port has keys, but slots are missing; to repair it, try: redis-cli --cluster fix $host:$port"
        done
        for port in "${ports[@]}"; do must "$port" CLUSTER RESET HARD; done
        cli --cluster create "${places[@]}" --cluster-replicas "$replicas" --cluster-yes ||
            fail "the nodes do not form a cluster: $answer"
        return
    fi
    for port in "${ports[@]}"; do
        must "$port" CLUSTER INFO
        field cluster_known_nodes
        [ "$value" != 1 ] || [ "$port" = "$member" ] ||
            cli --cluster add-node "$host:$port" "$host:$member" --cluster-replica ||
            fail "node $port did not rejoin the cluster: $answer"
    done
    for ((i = masters; i < count; i++)); do
        own_slots "${ports[i]}"
        must "${ports[i]}" INFO replication
        field role
        if [ "$value" = master ] && [ -z "$slots" ]; then
            must "${ports[i % masters]}" CLUSTER MYID
            must "${ports[i]}" CLUSTER REPLICATE "$answer"
        fi
    done
}

table() {
    local port role line='%-17s %-8s %s\n'
    printf "$line" node role slots
    for port in "${ports[@]}"; do
        if ! runs "$port"; then
            printf "$line" "$host:$port" - "does not run"
        elif ! own_slots "$port" || ! ask "$port" INFO replication; then
            printf "$line" "$host:$port" - "$answer"
        else
            field role && role=$value
            field master_port
            [ "$role" = master ] && printf "$line" "$host:$port" master "${slots:-none}" ||
                printf "$line" "$host:$port" replica "replicates $host:$value"
        fi
    done
}

uses_ack_groups() {
    local port
    for port in "${ports[@]}"; do
        runs "$port" && ask "$port" INFO replication && field min_replicas_to_ack || continue
        [ -z "$value" ] || { group_port=$port && return 0; }
    done
    return 1
}

tell_quorum() {
    # With min-replicas-to-ack, the number of nodes does not decide what a failure does. The doctor applies the rules.
    if uses_ack_groups; then
        cli --cluster doctor "$host:$group_port" || true
        local line
        while IFS= read -r line; do
            case $line in *"] cluster: "* | *min-replicas-to-ack*) echo "$line" ;; esac
        done <<<"$answer"
        return 0
    fi
    [ "$masters" -lt 3 ] || return 0
    if [ "$count" = "$masters" ]; then
        echo "No master has a replica, so no failover is possible."
    elif [ "$count" -lt 3 ]; then
        echo "$count nodes: there is no automatic failover, because one node alone is not a majority. Use at least 3 nodes."
    else
        echo "The cluster tolerates the failure of any one node: three nodes vote, and a replica replaces a failed master."
    fi
}

stop() {
    local port end=$((SECONDS + patience))
    for port in "${ports[@]}"; do
        if runs "$port"; then kill -TERM "$pid" && echo "stops  $host:$port"; fi
    done
    for port in "${ports[@]}"; do
        while runs "$port"; do
            [ "$SECONDS" -lt "$end" ] || fail "node $port (process $pid) still runs after $patience s; see $dir/$port/redis.log"
            sleep 0.1
        done
    done
}

clean() {
    local port folder
    for port in "${ports[@]}"; do
        ! runs "$port" || fail "node $port runs; stop the cluster first: $0 stop --dir $dir"
        # Its pid file may have been lost.
        ! (: <"/dev/tcp/$host/$port") 2>/dev/null ||
            fail "something listens at $host:$port: if it is not the node, end it or remove $dir by hand"
    done
    for port in "${ports[@]}"; do
        folder=$dir/$port
        [ -d "$folder" ] || continue
        rm -rf "$folder"/appendonlydir{,.appendonly.aof.history} \
            "$folder"/{appendonlydir.appendonly.aof,dump.rdb}.{presync,kept}-*
        rm -f "$folder"/redis.{conf,conf.new,log,pid} "$folder"/nodes.conf{,.before,.before2,.voters,.position,.key} \
            "$folder"/nodes.conf.tmp-* "$folder"/dump.rdb{,.shutdown,.origin} "$folder"/.dump.rdb.lock "$folder"/temp-*.rdb \
            "$folder"/ack-group-* "$folder"/nodes.conf.*.tmp
        rmdir "$folder" 2>/dev/null || echo "kept   $folder: it holds files that do not belong to this cluster"
    done
    rm "$dir/cluster"
    [ "$made_dir" = no ] || rmdir "$dir" 2>/dev/null || echo "kept   $dir: it is not empty"
}

read_arguments "$@"
case $verb in start | status) find_programs ;; esac
if read_plan; then
    [ -z "$has_password" ] || ask_password old
elif [ "$verb" = start ]; then
    [ -z "$has_password" ] || ask_password new
    make_plan
else
    fail "there is no cluster of this script in $dir"
fi

case $verb in
    start)
        # What a node writes belongs to its user.
        [ -O "$dir/cluster" ] || fail "the cluster in $dir belongs to user $(stat -c %U "$dir/cluster"): start it as that user"
        for port in "${ports[@]}"; do start_node "$port"; done
        until_true all_answer
        form
        until_true all_are_well
        table
        tell_quorum
        ;;
    status)
        table
        tell_quorum
        all_are_well || fail "$fault"
        ;;
    stop) stop ;;
    clean) clean ;;
esac
