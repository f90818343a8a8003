#!/bin/bash
# Stands in for systemd in overlay.sh. It runs the commands of the installed unit with the unit's
# user and environment. Requests about unit files go to the real systemctl.
set -euo pipefail

setting() { sed -n "s/^$1=//p" /lib/systemd/system/flotilla.service; }
is_active() { [ -s /run/flotilla.pid ] && [ -e "/proc/$(cat /run/flotilla.pid)/exe" ]; }

start() {
    local as_user=(setpriv --reuid "$(setting User)" --regid "$(setting Group)" --init-groups
        env --ignore-environment --chdir / "$(setting Environment)")
    umask "$(setting UMask)"
    "${as_user[@]}" $(setting ExecStart) >>/run/flotilla.log 2>&1 &
    echo $! >/run/flotilla.pid
    until flotilla health >/dev/null 2>&1; do
        is_active
        ((SECONDS < 60))
        sleep 0.1
    done
}

stop() {
    is_active || return 0
    kill -s "$(setting KillSignal)" "$(cat /run/flotilla.pid)"
    while is_active; do
        ((SECONDS < 60))
        sleep 0.1
    done
}

case " $* " in
    *" daemon-reload "*) ;;
    *" is-active "*) is_active ;;
    *" stop "*) stop ;;
    *" restart "*) stop; start ;;
    *) SYSTEMD_OFFLINE=1 exec /run/test/systemctl.real "$@" ;;
esac
