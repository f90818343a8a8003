#!/usr/bin/env bash
# Runs the commands of docs/first-steps/getting-started.md word for word, checks each `# prints:` comment, and
# shows the seconds of each step. It installs into a temporary folder, with an empty build cache.
# With --installed, it uses the `flotilla` in the PATH instead.
set -euo pipefail
root=$(cd "$(dirname "$0")/../../.." && pwd)
page=$root/docs/first-steps/getting-started.md
files=$(mktemp -d)
trap '[ $? = 0 ] || cat "$files/output" >&2; rm -rf "$files"' EXIT
mkdir "$files/empty"
touch "$files/output"

# Splits the commands into install.sh and page.sh. Each heading records the time.
awk -v files="$files" '
    function stamp(name) { print "set +v; date \"+%s.%N " name "\" >> " files "/times" > script }
    /^## / { script = files ($2 == "Install" ? "/install.sh" : "/page.sh"); stamp(substr($0, 4)) }
    /^```/ { is_command = ($0 == "```sh"); next }
    is_command { print > script }
' "$page"

if [ "${1-}" != --installed ]; then
    (cd "$root" && CARGO_INSTALL_ROOT=$files CARGO_TARGET_DIR=$files/target bash -e "$files/install.sh")
    [ -n "$(nm "$files/bin/flotilla" 2> /dev/null)" ] || { echo "no symbols for backtraces" >&2; exit 1; }
    echo "installed $(wc -c < "$files/bin/flotilla") bytes"
    PATH=$files/bin:$PATH
fi

namespaces=(--net --mount --pid --fork --kill-child --mount-proc)
[ "$(id -u)" = 0 ] || namespaces+=(--map-root-user)
cd "$files/empty"
timeout --signal KILL 110 unshare "${namespaces[@]}" bash "$root/tests/clients/scripts/manual.sh" ../page.sh

sed -n 's/.*# prints: //p' "$page" | while read -r expected; do
    grep -qF "$expected" "$files/output" || { echo "not printed: $expected" >&2; exit 1; }
done
if grep -q '^check failed' "$files/output"; then
    echo "the loop that waits for the nodes prints failed health checks" >&2
    exit 1
fi
awk 'NR > 1 { printf "%7.1f s %s\n", $1 - began, name } { began = $1; $1 = ""; name = $0 }' "$files/times"
