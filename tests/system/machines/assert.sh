# shellcheck shell=bash disable=SC2154
# Assertions for the machine tests; sourced, not run.

say() { printf '[%3ds] %s\n' "$SECONDS" "$*"; }

error_stream() { readlink /proc/self/fd/2 || true; }

# report_failure LINE...: prints why a check failed, and keeps that for the report of steps.sh. A caller that expects the
# failure has redirected the standard error, and then nothing is kept.
report_failure() {
    printf '%s\n' "$@" >&2
    [[ -z ${failure_log:-} || $(error_stream) != "$failure_stream" ]] || printf '%s\n' "$@" > "$failure_log"
}

# until_true LIMIT WHAT COMMAND...: waits for a condition.
until_true() {
    local limit=$1 what=$2 end
    shift 2
    end=$((SECONDS + limit))
    until "$@" > /dev/null 2>&1; do
        [ "$SECONDS" -lt "$end" ] || { report_failure "not within $limit s: $what" "$("$@" 2>&1)"; return 1; }
        sleep "${poll:-0.2}"
    done
    say "$what"
}

# equals TEXT COMMAND...: the command succeeds, and its standard output is the text.
equals() {
    local got
    got=$("${@:2}") || { report_failure "failed with status $?: ${*:2}; got '$got'"; return 1; }
    [ "$got" = "$1" ] || { report_failure "expected '$1' from: ${*:2}; got '$got'"; return 1; }
}

# absent COMMAND...: a search such as grep, pgrep or findmnt finds nothing. It says so with status 1 and no output.
absent() {
    local output status=0
    output=$("$@" 2>&1) || status=$?
    [[ $status = 1 && -z $output ]] || { report_failure "expected no match from: $*; got status $status: $output"; return 1; }
}

# omits PATTERN COMMAND...: the command succeeds, and no line of its output matches the extended regular expression.
omits() {
    local output
    output=$("${@:2}") || { report_failure "failed with status $?: ${*:2}"; return 1; }
    absent grep -E -e "$1" <<< "$output"
}

# shows TEXT COMMAND...: the command's output has the text.
shows() {
    local text=$1 output
    shift
    output=$("$@" 2>&1) || { report_failure "failed: $*: $output"; return 1; }
    grep -qF -e "$text" <<< "$output" || { report_failure "expected '$text' from: $*; got: $output"; return 1; }
}

# fails_with TEXT COMMAND...: the command fails, and says the text.
fails_with() {
    local text=$1 output
    shift
    ! output=$("$@" 2>&1) || { report_failure "succeeded: $*: $output"; return 1; }
    grep -qF -e "$text" <<< "$output" || { report_failure "expected '$text' from: $*; got: $output"; return 1; }
}

k() { outside kubectl --kubeconfig "$work/admin.conf" "$@"; }

inventory() { machine "$1" bash -s < "$here/../../harness/inventory.sh"; }

# same WHAT BEFORE AFTER: two inventories are equal.
same() {
    diff "$2" "$3" > "$work/difference" || { report_failure "$1 (< was there before, > is left):" "$(< "$work/difference")"; return 1; }
    say "$1"
}
