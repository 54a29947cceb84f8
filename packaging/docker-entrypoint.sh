#!/bin/sh
# The container's first process, which execs the server. Its arguments are those of redis-server, or a command.
set -e

# --port 7000, or /etc/redis.conf --port 7000
case ${1:-} in
'' | -* | *.conf) set -- redis-server "$@" ;;
esac

case $1 in
redis-server | redis-sentinel)
	if [ "$(id -u)" = 0 ]; then
		# Files whose owner cannot be changed, for example on a read-only volume, are reported and left as they are.
		find . ! -user redis -exec chown redis {} + || true
		exec setpriv --reuid redis --regid redis --init-groups "$0" "$@"
	fi
	# Other users of the host must not have access to the data.
	[ "$(umask)" != 0022 ] || umask 0077
	;;
*) exec "$@" ;;
esac

# Succeeds if protected mode is configured, by an argument or in a named file. A file that includes others is assumed
# to configure it, and so is standard input, which can be read only once.
decided() {
	case " $* " in
	*" --protected-mode "* | *" - "*) return 0 ;;
	esac
	shift
	# The first argument may be a file too.
	before=--include
	for word; do
		if [ "$before" = --include ] && [ -f "$word" ] &&
			grep -qiE '^[[:space:]]*(protected-mode|include)[[:space:]]' "$word"; then
			return 0
		fi
		before=$word
	done
	return 1
}

# Network access to a container is controlled outside it, so accept all connections even without a password.
if [ "$1" = redis-server ] && ! decided "$@"; then
	set -- "$@" --protected-mode no
fi
exec "$@"
