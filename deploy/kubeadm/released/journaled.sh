# shellcheck shell=bash disable=SC2154
# Copies the journals of running procedures from the machines; sourced after cluster.sh, not run. Expects: out.

# journaled COMMAND...: runs a command, and keeps the last state that was seen of each journal.
journaled() {
    local file text running
    quietly "$@" &
    running=$!
    while kill -0 $running 2> /dev/null; do
        for file in "$work"/*/etc/kubernetes/keelson-journal-*.json; do
            ! text=$(cat "$file" 2> /dev/null) || echo "$text" > "$out/${file##*/keelson-}"
        done
        sleep 0.05
    done
    wait $running
}
