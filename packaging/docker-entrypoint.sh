#!/bin/sh
# The container's first process, which execs the server. Its arguments are those of redis-server, or a command.

set -e

# The server then reads REDIS_ARGS, also in an image that has copied this script but not the Dockerfile's variables.
export REDSTART_CONTAINER="${REDSTART_CONTAINER:-yes}"

# --port 7000, or /etc/redis.conf --port 7000
case ${1:-} in
'' | -* | *.conf) set -- redis-server "$@" ;;
esac

case ${1##*/} in
redis-server | valkey-server | redis-sentinel) ;;
*) exec "$@" ;;
esac
# The server adds all of REDIS_ARGS to these arguments. Under another command, it skips the options that it is given.
REDSTART_CONTAINER=entrypoint

# Other users of the host must not have access to the data.
[ "$(umask)" != 0022 ] || umask 0077

if [ "$(id -u)" = 0 ]; then
	as_redis='setpriv --reuid redis --regid redis --init-groups'
	if $as_redis true 2>/dev/null; then
		# Files whose owner cannot be changed, for example on a read-only volume, are reported and left as they are.
		find . ! -user redis -exec chown --no-dereference redis {} + || true
		exec $as_redis "$@"
	fi
	echo "Running as root, because the container may not switch users. Start it with --user redis to avoid that." >&2
fi
exec "$@"
