# Checks for scenarios that manual.sh runs.

# eventually COMMAND...: repeats a command until it succeeds, for at most 30 seconds.
eventually() {
    local deadline=$((SECONDS + 30))
    until "$@"; do
        [ "$SECONDS" -lt "$deadline" ]
        sleep 0.1
    done
}

# fails COMMAND...: unlike `!`, this ends the script if the command succeeds.
fails() {
    if "$@"; then return 1; fi
}

trap 'tail -n 40 ./*.log || true' EXIT
