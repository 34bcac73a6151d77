# shellcheck shell=bash
# What the scripts that record from machines share; sourced in place of cluster.sh, not run.
out=$(dirname "$(realpath "$0")")/${1:?usage: ${0##*/} VERSION RELEASE_BINARIES} bin=${2:?name the programs}
. "$(dirname "$(realpath "$0")")/../../../tests/system/machines/cluster.sh"
mkdir -p "$out"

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
