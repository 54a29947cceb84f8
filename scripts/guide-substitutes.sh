# shellcheck shell=bash
# Substitutes for systemctl and scp on the machines of guide_machines.py. The file $MACHINES/ADDRESS/pid names a
# process in the namespaces of each machine, and $MACHINE is this machine's directory.

# start_service [NAME]
# Runs the command of the enabled unit as its user, and waits until the server is ready. The unit's sandbox is not applied.
start_service() {
    local user command service=$MACHINE/${1:-redstart}
    user=$(sed -n 's/^User=//p' "$service.unit")
    read -ra command < <(sed -n 's/^ExecStart=//p' "$service.unit")
    : >"$service.log"
    (
        trap - ERR
        env -i -C / setpriv --reuid "$user" --regid "$user" --clear-groups "${command[@]}" &
        echo $! >"$service.pid"
        wait
        rm "$service.pid"
    ) </dev/null >>"$service.log" 2>&1 &
    until grep -qiE 'ready to accept|\+monitor master' "$service.log"; do
        kill -0 $! || { cat "$service.log"; return 1; }
        sleep 0.1
    done
}

# stop_service SIGNAL [NAME]
stop_service() {
    local service=$MACHINE/${2:-redstart}
    kill "-$1" "$(cat "$service.pid")" || return
    while [ -e "$service.pid" ]; do sleep 0.1; done
}

# for_enabled_services COMMAND...: runs the command with the name of each enabled service as its last argument.
for_enabled_services() {
    local unit
    for unit in "$MACHINE"/*.unit; do
        [ -e "$unit" ] || continue
        "$@" "$(basename "$unit" .unit)" || return
    done
}

systemctl() {
    case $* in
        'enable --now redstart' | 'enable --now redstart-sentinel')
            ln -s "/etc/systemd/system/$3.service" "$MACHINE/$3.unit" && start_service "$3"
            ;;
        'enable --now redstart redstart-sentinel') systemctl enable --now "$3" && systemctl enable --now "$4" ;;
        'restart redstart redstart-sentinel') for_enabled_services stop_service TERM && for_enabled_services start_service ;;
        'start redstart') start_service ;;
        'stop redstart') stop_service TERM ;;
        'restart redstart') stop_service TERM && start_service ;;
        'restart haproxy') haproxy -W -D -p "$MACHINE/haproxy.pid" -f /etc/haproxy/haproxy.cfg ;;
        'reload haproxy') kill -USR2 "$(cat "$MACHINE/haproxy.pid")" ;;
        'reload prometheus') kill -HUP "$(cat "$MACHINE/prometheus.pid")" ;;
        *)
            echo "there is no substitute for: systemctl $*" >&2
            return 1
            ;;
    esac
}

scp() {
    local word words=()
    for word; do
        [[ $word != *:* ]] || word=/proc/$(cat "$MACHINES/${word%%:*}/pid")/root${word#*:}
        words+=("$word")
    done
    cp "${words[@]}"
}
