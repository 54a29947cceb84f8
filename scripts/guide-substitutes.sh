# shellcheck shell=bash
# Substitutes for systemctl and scp on the machines of check-production-guide. The file $MACHINES/ADDRESS/pid names a
# process in the namespaces of each machine, and $MACHINE is this machine's directory.

# Runs the command of the enabled unit as its user, and waits until the server is ready. The unit's sandbox is not applied.
start_service() {
    local user command
    user=$(sed -n 's/^User=//p' "$MACHINE/unit")
    read -ra command < <(sed -n 's/^ExecStart=//p' "$MACHINE/unit")
    : >"$MACHINE/service.log"
    (
        trap - ERR
        env -i -C / setpriv --reuid "$user" --regid "$user" --clear-groups "${command[@]}" &
        echo $! >"$MACHINE/service.pid"
        wait
        rm "$MACHINE/service.pid"
    ) </dev/null >>"$MACHINE/service.log" 2>&1 &
    until grep -qi 'ready to accept' "$MACHINE/service.log"; do
        kill -0 $! || { cat "$MACHINE/service.log"; return 1; }
        sleep 0.1
    done
}

# stop_service SIGNAL
stop_service() {
    kill "-$1" "$(cat "$MACHINE/service.pid")" || return
    while [ -e "$MACHINE/service.pid" ]; do sleep 0.1; done
}

systemctl() {
    case $* in
        'enable --now redstart') ln -s /etc/systemd/system/redstart.service "$MACHINE/unit" && start_service ;;
        'restart redstart') stop_service TERM && start_service ;;
        'reload prometheus') kill -HUP "$(cat "$MACHINE/service.pid")" ;;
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
