#!/usr/bin/env bash
# Installs the built programs: scripts/install.sh [--programs-only] PREFIX
#
#   PREFIX/bin                   the programs, start-cluster.sh and redstart-backup; it names those that have not been built
#   PREFIX/share/man/man1        their man pages
#   PREFIX/share/redstart        production.conf and prometheus-alerts.yml
#   PREFIX/etc/redis.conf        the shipped configuration, its data folder and pid file below PREFIX/var
#   PREFIX/var                   data; the server's user owns it
#   PREFIX/etc/sentinel.conf     the same for a sentinel, which goes on writing it
#   PREFIX/lib/systemd/system    redstart.service, redstart-sentinel.service
#
# It can be run again at any time: what is the same is left alone, and a configuration file that somebody changed is
# kept (the new one is put beside it as redis.conf.new). Nothing is started; the user of the server is made if it is
# missing. BIN_DIR names another directory of built programs (default: target/release), SERVICE_USER another user (default:
# redis). With --programs-only it writes PREFIX/bin and nothing else.
set -euo pipefail

usage() { sed -n '2,15s/^# \{0,1\}//p' "$0"; }

case ${1:-} in
-h | --help)
    usage
    exit 0
    ;;
esac
programs_only=
if [ "${1:-}" = --programs-only ]; then
    programs_only=yes
    shift
fi
if [ $# -ne 1 ] || [[ -z $1 || $1 == -* ]]; then
    usage
    exit 1
fi

root=$(cd "$(dirname "$(readlink -f "$0")")/.." && pwd)
# shellcheck source=packaging/programs.sh
. "$root/packaging/programs.sh"
bin_dir=${BIN_DIR:-${CARGO_TARGET_DIR:-$root/target}/release}
# The portable tarball has built programs instead of sources.
[ ! -x "$root/bin/redis-server" ] || [ -e "$root/Cargo.toml" ] || bin_dir=${BIN_DIR:-$root/bin}
user=${SERVICE_USER:-redis}

if [ ! -x "$bin_dir/redis-server" ]; then
    echo "install: no redis-server in $bin_dir; build it first: cargo build --release" >&2
    exit 1
fi

case $1 in
/*) prefix=$1 ;;
*) prefix=$PWD/$1 ;;
esac
if [[ -z $programs_only && $prefix == *[[:space:][:cntrl:]\"\'\\%\&\|\$]* ]]; then
    echo "install: $prefix has a blank or one of \" ' \\ % & | \$ in its name, which systemd or redis.conf would misread" >&2
    exit 1
fi
mkdir -p "$prefix"
prefix=$(cd "$prefix" && pwd)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# place SOURCE TARGET MODE: writes the file when it differs, and says what was done.
place() {
    if cmp -s "$1" "$2"; then
        echo "same   $2"
    else
        install -m "$3" "$1" "$2"
        echo "wrote  $2"
    fi
}

# link TARGET NAME: makes a symbolic link, and says what was done.
link() {
    if [ "$(readlink "$2")" = "$1" ]; then
        echo "same   $2"
    else
        ln -sfn "$1" "$2"
        echo "made   $2 -> $1"
    fi
}

folder() {
    if [ -d "$1" ]; then
        echo "same   $1/"
    else
        install -d -m "$2" "$1"
        echo "made   $1/"
    fi
}

folder "$prefix/bin" 755
programs | while read -r program _; do
    if [ -x "$bin_dir/$program" ]; then
        place "$bin_dir/$program" "$prefix/bin/$program" 755
    else
        echo "absent $prefix/bin/$program (it has not been built: cargo build --release)"
    fi
done
other_names | while read -r name program; do
    if [ -x "$prefix/bin/$program" ]; then
        link "$program" "$prefix/bin/$name"
    fi
done
place "$root/scripts/start-cluster.sh" "$prefix/bin/start-cluster.sh" 755
place "$root/scripts/redstart-backup" "$prefix/bin/redstart-backup" 755
[ -z "$programs_only" ] || exit 0

folder "$prefix/share/man/man1" 755
for page in "$root"/docs/man/*.1; do
    place "$page" "$prefix/share/man/man1/${page##*/}" 644
done

folder "$prefix/share/redstart" 755
place "$root/conf/production.conf" "$prefix/share/redstart/production.conf" 644
place "$root/conf/prometheus-alerts.yml" "$prefix/share/redstart/prometheus-alerts.yml" 644

# The shipped file, with this installation's paths after it: the later line counts.
folder "$prefix/etc" 750
{
    cat "$root/conf/redis.conf"
    printf '\n# Paths of this installation.\ndir %s/var\npidfile %s/var/redis.pid\n' "$prefix" "$prefix"
} >"$work/redis.conf"
conf=$prefix/etc/redis.conf
if [ ! -e "$conf" ] || cmp -s "$work/redis.conf" "$conf"; then
    rm -f "$conf.new"
    place "$work/redis.conf" "$conf" 640
else
    place "$work/redis.conf" "$conf.new" 640
    echo "kept   $conf (it differs from the new default, which is in redis.conf.new)"
fi

# A sentinel writes down what it learns, so a file that is there is never what was shipped.
sentinel_conf=$prefix/etc/sentinel.conf
if [ -e "$sentinel_conf" ]; then
    echo "same   $sentinel_conf"
else
    {
        cat "$root/conf/sentinel.conf"
        printf '\n# Paths of this installation.\ndir %s/var\npidfile %s/var/redis-sentinel.pid\n' "$prefix" "$prefix"
    } >"$work/sentinel.conf"
    place "$work/sentinel.conf" "$sentinel_conf" 640
fi

folder "$prefix/var" 750
if [ "$(id -u)" = 0 ]; then
    if ! id -u "$user" >/dev/null 2>&1; then
        useradd --system --user-group --no-create-home --home-dir "$prefix/var" --shell /usr/sbin/nologin "$user"
        echo "made   user $user"
    fi
    # CONFIG REWRITE writes a new file beside the old one, which it then replaces.
    chown "$user:" "$prefix/var" "$prefix/etc" "$conf" "$sentinel_conf"
fi

folder "$prefix/lib/systemd/system" 755
case $prefix in
/home/* | /root/*) protect_home=no ;;
*) protect_home=yes ;;
esac
# unit NAME ARGUMENTS WHAT: a service that systemd can start.
unit() {
    sed -e 1d -e "s|@BIN@|$prefix/bin|g" -e "s|@CONF@|$2|" -e "s|@USER@|$user|" -e "s|@RUN@|$1|" \
        -e "s|@INSTANCE@|$3|" -e "s|@HOME@|$protect_home|" -e "s|@WRITABLE@|$prefix/etc $prefix/var|" \
        -e "/^Wants=/a RequiresMountsFor=$prefix/bin $prefix/etc $prefix/var" \
        "$root/packaging/redis.service" >"$work/$1.service"
}
unit redstart "$conf" ""
unit redstart-sentinel "$sentinel_conf --sentinel" " (sentinel)"
# It starts the administrator's scripts.
sed -i '/ExecPaths=/d' "$work/redstart-sentinel.service"
# systemd before 239 (RHEL 7) does not know @system-service, and would deny nearly all system calls. It may also ignore
# the server's requests for more time, and kill it while it loads or saves.
systemd_version=$(systemctl --version 2>/dev/null | sed -n '1s/^systemd \([0-9]*\).*/\1/p') || true
if [ "${systemd_version:-239}" -lt 239 ]; then
    sed -i -e '/^SystemCall/d' -e 's/^\(Timeout[A-Za-z]*\)=.*/\1=0/' "$work"/*.service
fi
for name in redstart redstart-sentinel; do
    place "$work/$name.service" "$prefix/lib/systemd/system/$name.service" 644
done

echo
# A server that has replaced Redis keeps the files of Redis, and would be empty with the ones above.
if grep -qsx phase=switched "$prefix"/replace-*/state; then
    echo "Redstart has replaced Redis on this machine, and uses neither $conf nor the units."
    echo "restart it with:  $root/scripts/redstart-replace stop, and then start"
    echo "see 'Maintain a replaced node' in docs/replace.md"
    exit 0
fi
echo "start by hand:    $prefix/bin/redis-server $conf"
# The unit is copied, because systemd reads its units before it mounts a volume such as /opt.
units=$prefix/lib/systemd/system system_units=/etc/systemd/system
echo "start by systemd: install -m 644 $units/redstart.service $system_units && systemctl enable --now redstart"
for name in redstart.service redstart-sentinel.service; do
    enabled=$system_units/$name
    grep -qsF "ExecStart=$prefix/bin/" "$enabled" || continue
    if [ -L "$enabled" ] || ! cmp -s "$units/$name" "$enabled"; then
        echo "$enabled is a link or differs from the new unit. To replace it, run:"
        echo "    rm $enabled && install -m 644 $units/$name $system_units && systemctl reenable $name"
    fi
done
if ! id -u "$user" >/dev/null 2>&1; then
    echo "The unit runs as user $user, which does not exist. Run this script as root to make it."
fi
