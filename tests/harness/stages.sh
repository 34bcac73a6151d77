# shellcheck shell=bash disable=SC2154
# Runs commands as timed stages, possibly side by side, and reports them; sourced, not run. Expects: logs (an empty directory).

say() { printf '\n=== [%4ds] %s\n' "$SECONDS" "$*"; }

# excerpt LOG: the first reports of failed tests, and the last lines. A cluster's logs follow its tests, and would hide them.
excerpt() {
    awk '/^ +Summary \[/ { exit } /^ +[A-Z0-9-]+ \[/ { left = $1 ~ /^(PASS|SLOW|LEAK)$/ ? 0 : 40 } left-- > 0 && NF && ++printed <= 80' "$1"
    tail -n 12 "$1"
}

# stage NAME COMMAND...: runs a command and then prints its output in one piece. A failure is kept for the summary.
# Sets stage_seconds, and stage_result to passed, FAILED or interrupted.
stage() {
    local log=$logs/$1.log status=0
    local TIMEFORMAT='%0R %0U %0S' user system
    { time "${@:2}" > "$log" 2>&1 || status=$?; } 2> "$log.time"
    read -r stage_seconds user system < <(tail -n 1 "$log.time")
    case $status in
        0) stage_result=passed ;;
        # Ended by SIGHUP, SIGINT or SIGTERM.
        129 | 130 | 143) stage_result=interrupted ;;
        *) stage_result=FAILED ;;
    esac
    printf '%s %6s %6s %6s  %s\n' $stage_result "$stage_seconds" "$user" "$system" "$1" >> "$logs/summary"
    [ $status = 0 ] || { printf '\n--- %s\n' "$1" && excerpt "$log" | cut -c 1-300; } >> "$logs/failures"
    { flock 9 && say "$1: $stage_result" && cat "$log"; } 9> "$logs/lock"
}

skip() { echo "skipped: $*" >> "$logs/notes"; }

stop_on_failure() { [ ! -e "$logs/failures" ] || exit 1; }

# Prints the seconds, suite, test program and name of each test that nextest ran, the slowest first.
test_times() {
    awk 'match($0, /^ *(PASS|LEAK|FAIL) \[ *[0-9.]+s\]/) {
        seconds = substr($0, 1, RLENGTH); gsub(/[^0-9.]/, "", seconds)
        suite = FILENAME; gsub(/^.*\/|\.log$/, "", suite)
        print seconds "\t" suite "\t" $(NF - 1) "\t" $NF
    }' "$logs"/*.log | sort -u | sort -rn
}

# summary STATUS
summary() {
    if [ -e "$logs/summary" ]; then
        test_times > "$logs/times.tsv"
        [ ! -s "$logs/times.tsv" ] || { say "the slowest tests in $logs/times.tsv" && head -n 10 "$logs/times.tsv"; }
        say "stages, in seconds"
        printf 'result %6s %6s %6s\n' wall user system
        cat "$logs/summary"
    fi
    [ ! -e "$logs/notes" ] || cat "$logs/notes"
    [ ! -e "$logs/failures" ] || { say "excerpts of the failed stages" && cat "$logs/failures"; }
    [ "$1" != 0 ] || say "all tests passed"
}
