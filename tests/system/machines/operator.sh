# shellcheck shell=bash
# Reads the status and interrupts commands; sourced in place of cluster.sh, not run.
. "$(dirname "$(realpath "${BASH_SOURCE[0]}")")/cluster.sh"

# row NAME PATTERN: kubeadm status fails on that machine, and prints a matching row.
row() {
    local output
    ! output=$(machine "$1" kubeadm status 2>&1) || { echo "$output" >&2; return 1; }
    ! grep -F 'Status {' <<< "$output" >&2 || return 1
    grep -E "$2" <<< "$output" || { echo "$output" >&2; return 1; }
}

status_shows() { until_true 180 "kubeadm status on $1 shows: $2" row "$@"; }

# kill_at NAME TEXT COMMAND...: kills a command and its children as soon as it prints the text.
kill_at() {
    # shellcheck disable=SC2016
    machine "$1" bash -c '
        exec 3< <(echo $BASHPID; exec setsid "${@:2}" 2>&1)
        read -r -u 3 pid
        while read -r -u 3 line; do
            [[ $line != *"$1"* ]] || { kill -KILL -- "-$pid" || true; exit 0; }
            output+=$line
        done
        echo "it ended without printing $1: $output" >&2
        exit 1' - "${@:2}"
    say "killed '${*:3}' at '$2'"
}
