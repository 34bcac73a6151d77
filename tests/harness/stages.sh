# shellcheck shell=bash disable=SC2154
# Runs commands as timed stages, possibly side by side, and reports them; sourced, not run. Expects: logs (an empty directory).

say() { printf '\n=== [%4ds] %s\n' "$SECONDS" "$*"; }

# stage NAME COMMAND...: runs a command and then prints its output in one piece. A failure is recorded for the summary.
stage() {
    local log=$logs/$1.log result=passed
    local TIMEFORMAT='%0R %0U %0S' wall user system
    { time "${@:2}" > "$log" 2>&1 || result=FAILED; } 2> "$log.time"
    read -r wall user system < "$log.time"
    printf '%s %6s %6s %6s  %s\n' "$result" "$wall" "$user" "$system" "$1" >> "$logs/summary"
    [ $result = passed ] || { printf '\n--- %s\n' "$1" && tail -n 12 "$log" | cut -c 1-300; } >> "$logs/failures"
    { flock 9 && say "$1: $result" && cat "$log"; } 9> "$logs/lock"
}

skip() { echo "skipped: $*" >> "$logs/skipped"; }

stop_on_failure() { [ ! -e "$logs/failures" ] || exit 1; }

summary() {
    local code=$?
    if [ -e "$logs/summary" ]; then
        say "stages, in seconds"
        printf 'result %6s %6s %6s\n' wall user system
        cat "$logs/summary"
    fi
    [ ! -e "$logs/skipped" ] || cat "$logs/skipped"
    [ ! -e "$logs/failures" ] || { say "last lines of the failed stages" && cat "$logs/failures"; }
    [ $code != 0 ] || say "all tests passed"
    exit $code
}
