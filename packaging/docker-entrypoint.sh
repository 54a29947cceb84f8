#!/bin/sh
# The container's first process, which execs the server. Its arguments are those of redis-server, or a command.

# With -f, a * in REDIS_ARGS is not expanded to file names.
set -ef

# --port 7000, or /etc/redis.conf --port 7000
case ${1:-} in
'' | -* | *.conf) set -- redis-server "$@" ;;
esac

case ${1##*/} in
redis-server | valkey-server | redis-sentinel) ;;
*) exec "$@" ;;
esac
program=$1
shift

# Succeeds if these arguments start a server with a dataset, rather than a sentinel or a one-off task.
starts_data_server() {
	case ${1:-} in
	-v | --version | -h | --help | --check-config | --check-system | --recover | --test-memory) return 1 ;;
	esac
	for word; do
		[ "$word" != --sentinel ] || return 1
	done
	[ "${program##*/}" != redis-sentinel ]
}

# Users of Redis Stack's image have their settings, including the password, in REDIS_ARGS or /redis-stack.conf.
# shellcheck disable=SC2086 # As in that image, REDIS_ARGS is split at white space and not interpreted otherwise.
if starts_data_server "$@"; then
	if [ $# -gt 0 ] && [ "${1#--}" = "$1" ]; then
		# The configuration file, or the - for standard input, must remain the first argument.
		file=$1
		shift
		set -- "$file" ${REDIS_ARGS:-} "$@"
	elif [ -f /redis-stack.conf ]; then
		# That image overrides these two directives too, so the file may have values that do not suit a container.
		set -- /redis-stack.conf --dir "$PWD" --daemonize no ${REDIS_ARGS:-} "$@"
	else
		set -- ${REDIS_ARGS:-} "$@"
	fi
fi

# Other users of the host must not have access to the data.
[ "$(umask)" != 0022 ] || umask 0077

if [ "$(id -u)" = 0 ]; then
	as_redis='setpriv --reuid redis --regid redis --init-groups'
	if $as_redis true 2>/dev/null; then
		# Files whose owner cannot be changed, for example on a read-only volume, are reported and left as they are.
		find . ! -user redis -exec chown --no-dereference redis {} + || true
		exec $as_redis "$program" "$@"
	fi
	echo "Running as root, because the container may not switch users. Start it with --user redis to avoid that." >&2
fi
exec "$program" "$@"
