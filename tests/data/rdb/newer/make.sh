#!/bin/sh
# Makes the .rdb files beside it, which have the object types that Redis 7.0 lacks. The arguments are the redis-server
# programs of Redis 8.8, Valkey 9.1 and Redstart.
set -eu
cd "$(dirname "$0")"
cli=${REDIS_CLI:-redis-cli}
dir=$(mktemp -d)

make() { # name, server, command files
    name=$1 server=$2
    shift 2
    "$server" --port 0 --unixsocket "$dir/sock" --dir "$dir" --save "" --appendonly no >"$dir/log" &
    pid=$!
    until "$cli" -s "$dir/sock" ping >/dev/null 2>&1; do sleep 0.1; done
    cat "$@" | "$cli" -s "$dir/sock" >"$dir/replies"
    "$cli" -s "$dir/sock" save >/dev/null
    kill "$pid"
    wait "$pid" || true
    mv "$dir/dump.rdb" "$name.rdb"
    if grep -n ERR "$dir/replies"; then exit 1; fi
}

make redis "$1" types.commands redis.commands
make valkey "$2" types.commands
make redstart "$3" types.commands redis.commands
rm -r "$dir"
