#!/bin/bash
# The machines of docs/operation/machines.md, as namespaces inside a test's sandbox.
#
# `machines.sh PROGRAM` creates them. Under the names ssh, scp, sudo, apt and systemctl, this script
# stands in for those commands.
set -euo pipefail

create_machines() {
    # Refuses to run outside a sandbox, which has no routes.
    [ -z "$(ip route)" ]
    mkdir /run/{etc,scratch,machines}
    mount -t overlay overlay -o lowerdir=/etc,upperdir=/run/etc,workdir=/run/scratch /etc
    mkdir -p /etc/{flotilla,haproxy,prometheus}
    echo 127.0.0.1 localhost >/etc/hosts
    # The service's user may have no access to the build directory.
    touch /run/flotilla flotilla_test.deb
    mount --bind "$1" /run/flotilla
    ln -s /run/flotilla bin/flotilla
    for name in ssh scp sudo apt systemctl; do install "$0" "bin/$name"; done
    ip link add switch up type bridge
    ip address add 10.0.0.100/24 dev switch
    for number in 1 2 3; do create_machine "node-$number" "$number"; done
    create_machine mqtt.example.org 10
}

create_machine() {
    mkdir -p "/run/machines/$1/"{files,config,data}
    echo "10.0.0.$2 $1" >>/etc/hosts
    ip netns add "$1"
    ip link add "cable-$2" up master switch type veth peer name eth0 netns "$1"
    ip -n "$1" address add "10.0.0.$2/24" dev eth0
    ip -n "$1" link set eth0 up
    ip -n "$1" link set lo up
}

# `ip netns exec` gives each command its own mounts.
run_on() {
    MACHINE=$1 ip netns exec "$1" bash -ec "
        unset \${!FLOTILLA_*}
        cd /run/machines/$1/files
        mount --bind ../config /etc/flotilla
        mount --bind ../data /var/lib
        ${*:2}"
}

install_packages() {
    for package in "$@"; do
        local user
        user=$(basename "${package%%_*}")
        id "$user" &>/dev/null || useradd --system --user-group "$user"
        install -d -o "$user" "/var/lib/$user"
    done
}

setting() { sed -n "s/^$1=//p" "$HOME/deploy/systemd/flotilla.service"; }

# Fails if the service that was started last has ended.
wait_for_port() {
    until ss -Hltn | grep ":$1 "; do
        kill -0 $!
        sleep 0.1
    done
}

start_service() {
    case $1 in
        flotilla)
            read -ra command <<<"$(setting ExecStart)"
            setpriv --reuid "$(setting User)" --regid "$(setting Group)" --init-groups \
                env --ignore-environment "$(setting Environment)" /run/flotilla "${command[@]:1}" &
            wait_for_port 9100
            ;;
        # The shipped `maxconn` needs more open files than a test may have.
        haproxy)
            haproxy -db -n 200 -f /etc/haproxy/haproxy.cfg &
            wait_for_port 8883
            ;;
        prometheus)
            prometheus --config.file /etc/prometheus/prometheus.yml --storage.tsdb.path /var/lib/prometheus &
            ;;
    esac &>"$HOME/logs/$MACHINE.$1"
}

case "${0##*/} $*" in
    "machines.sh "*) create_machines "$1" ;;
    "ssh "*) run_on "$@" ;;
    "scp "*) target=${!#}; cp "${@:1:$#-1}" "/run/machines/${target%:}/files" ;;
    "sudo "*) "$@" ;;
    "apt install -y "*) install_packages "${@:3}" ;;
    "systemctl mask flotilla" | "systemctl unmask flotilla") ;;
    "systemctl enable --now "*) start_service "$3" ;;
    "systemctl restart "*) for service in "${@:2}"; do start_service "$service"; done ;;
    *) echo "no stand-in for: $0 $*" >&2; exit 1 ;;
esac
