# shellcheck shell=bash disable=SC2154
# Assertions for the machine tests; sourced, not run.

say() { printf '[%3ds] %s\n' "$SECONDS" "$*"; }

# until_true LIMIT WHAT COMMAND...: waits for a condition.
until_true() {
    local limit=$1 what=$2 end
    shift 2
    end=$((SECONDS + limit))
    until "$@" > /dev/null 2>&1; do
        [ "$SECONDS" -lt "$end" ] || { echo "not within $limit s: $what" >&2; "$@" >&2 || true; return 1; }
        sleep "${poll:-0.2}"
    done
    say "$what"
}

equals() { local got; got=$("${@:2}" 2> /dev/null); [ "$got" = "$1" ] || { echo "expected '$1' from: ${*:2}; got '$got'" >&2; return 1; }; }

# shows TEXT COMMAND...: the command's output has the text.
shows() {
    local text=$1 output
    shift
    output=$("$@" 2>&1) || { echo "failed: $*: $output" >&2; return 1; }
    grep -qF -e "$text" <<< "$output" || { echo "expected '$text' from: $*; got: $output" >&2; return 1; }
}

# fails_with TEXT COMMAND...: the command fails, and says the text.
fails_with() {
    local text=$1 output
    shift
    ! output=$("$@" 2>&1) || { echo "succeeded: $*: $output" >&2; return 1; }
    grep -qF -e "$text" <<< "$output" || { echo "expected '$text' from: $*; got: $output" >&2; return 1; }
}

k() { outside kubectl --kubeconfig "$work/admin.conf" "$@"; }

inventory() { machine "$1" bash -s < "$here/../../harness/inventory.sh"; }

# same WHAT BEFORE AFTER: two inventories are equal.
same() {
    diff "$2" "$3" > "$work/difference" || { echo "$1 (< was there before, > is left):" >&2; cat "$work/difference" >&2; return 1; }
    say "$1"
}
