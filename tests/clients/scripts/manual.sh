# Runs the commands of one page of the manual in an empty folder: bash manual.sh PAGE.sh.
# `flotilla` must be in the PATH.
set -eu
exec > ../output 2>&1

# The caller runs this script with its own network, mounts and process ids. So the default ports are
# free, nothing reaches other machines, and the hosts in the examples can point to this one.
ip link set lo up
echo '127.0.0.1 localhost old.example new.example' > ../hosts
mount --bind ../hosts /etc/hosts

# Hides the configuration of a Flotilla that is installed on this machine.
unset "${!FLOTILLA_@}"
if [ -d /etc/flotilla ]; then
    mount -t tmpfs tmpfs /etc/flotilla
fi

# The program is already built: `cargo run` runs it, and other commands of Cargo do nothing.
cargo() {
    if [ "${*:1:2}" = 'run --' ]; then
        flotilla "${@:3}"
    fi
}

node=

# The manual runs `flotilla start` in a terminal of its own. Here it runs in the background and
# replaces the previous node, and the next command waits until it is ready. If the page starts it
# with `&`, the node takes the place of the subshell, so that `kill` reaches it.
flotilla() {
    if [ "${1-}" != start ]; then
        command flotilla "$@"
        return
    fi
    if [ "$BASHPID" != "$$" ]; then
        exec flotilla "$@"
    fi
    if [ -n "$node" ]; then
        kill "$node" || true
        wait "$node" || true
    fi
    command flotilla "$@" &
    node=$!
    until command flotilla health > /dev/null 2>&1; do
        kill -0 "$node"
        sleep 0.1
    done
}

set -v
source "$1"
