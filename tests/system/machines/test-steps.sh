#!/usr/bin/env bash
# Tests the step runner with steps that need no machine.
# shellcheck disable=SC2317
set -euo pipefail
here=$(dirname "$(realpath "$0")")
. "$here/assert.sh"

if [ $# != 0 ]; then
    . "$here/steps.sh"
    suite=mock poll=0
    show_state() { seq 50 && false; }
    tear_down() {
        seq 50 >&2
        [ -z "${BROKEN:-}" ]
        echo "torn down with status $code and $# jobs"
        [ $# = 0 ] || kill "$@"
    }
    passes() { echo "ran with '$*'"; }
    times_out() {
        sleep 60 > /dev/null 2>&1 &
        until_true 0 "the node is given up" equals Unknown seq 50
        echo "went on"
    }
    fails_in_a_pipeline() { echo a | equals b cat > /dev/null; }
    fails_plainly() {
        fails_with expected equals tolerated echo
        sh -c 'echo no such "$0" >&2; exit 3' pod
    }
    [ "$1" != --try ] || { for suite in "${@:2}"; do try_steps "$suite"; done; exit_with_reports; }
    run_steps "$@"
    exit
fi

log=$(mktemp)
trap 'rm -f "$log"' EXIT
unset STEPS

# status_of STEP...
status_of() { "$BASH" "$0" "$@" > "$log" 2>&1 && echo 0 || echo $?; }
ends_with() { shows "$1" tail -n 12 "$log"; }

equals 0 status_of 'passes a b' '' passes
shows "ran with 'a b'" cat "$log"
ends_with 'torn down with status 0 and 0 jobs'
STEPS=passes equals 0 status_of times_out

equals 1 status_of times_out passes
omits 'went on|ran with' cat "$log"
shows 'torn down with status 1 and 1 jobs' cat "$log"
ends_with 'mock failed in step times_out'
ends_with 'not within 0 s: the node is given up'

BROKEN=yes equals 1 status_of fails_in_a_pipeline
ends_with "expected 'b' from: cat; got 'a'"
BROKEN=yes equals 1 status_of passes
ends_with 'mock failed in step tear_down'

equals 3 status_of fails_plainly
ends_with 'no such pod'
omits tolerated cat "$log"

equals 0 status_of --try passes passes
equals 1 status_of --try times_out passes
shows 'passes: passed' cat "$log"
ends_with 'times_out failed in step times_out'
ends_with 'not within 0 s'
say "the step runner: passed"
