# shellcheck shell=bash disable=SC2154,SC2034
# Runs the steps of a machine test; sourced after assert.sh, not run. Expects: suite, and `set -e`.
# STEPS="a b" runs only those steps. The last lines of a failed run are its report: the step, and the check's message.
# The report also goes to $report_file, if that is set.

# Tests replace these. The first prints what helps to explain a failure.
show_state() { :; }
# tear_down PID...: gets the background jobs that still run. `code` is the test's exit status.
tear_down() { :; }

# run_steps STEP...: each is a function's name, and may have arguments. The test is torn down when the shell exits.
run_steps() {
    local step_words
    failure_log=$(mktemp) failure_stream=$(error_stream)
    set -E
    trap note_failure ERR
    trap end_steps EXIT
    # shellcheck disable=SC2086
    [ -z "${STEPS:-}" ] || set -- $STEPS
    for current_step; do
        read -ra step_words <<< "$current_step"
        [ ${#step_words[@]} != 0 ] || continue
        : > "$failure_log"
        say "== $current_step"
        "${step_words[@]}"
    done
    say "$suite: passed"
}

# try_steps STEP...: the same in a subshell, so that the script goes on after a failure. Sets `report`, which is empty
# after a success, and adds it to `reports`. It must not be part of a condition, in which no step would fail.
try_steps() {
    local - report_file status
    report_file=$(mktemp) report=''
    set +e
    (
        set -e
        run_steps "$@"
    )
    status=$?
    [ $status = 0 ] || report=$(grep '' "$report_file" || echo "$suite ended with status $status")
    reports+=${report:+$report$'\n'}
    rm "$report_file"
}

# Ends a script that has tried steps.
exit_with_reports() {
    printf %s "${reports:-}" >&2
    [ -z "${reports:-}" ] || exit 1
    exit 0
}

# The calls are gone by the time that the shell exits. This keeps those from the failed command up to the step.
note_failure() {
    local frame
    failed_calls=''
    for ((frame = 1; frame < ${#FUNCNAME[@]}; frame++)); do
        [ "${FUNCNAME[frame]}" != run_steps ] || break
        failed_file=${BASH_SOURCE[frame]} failed_line=${BASH_LINENO[frame - 1]}
        failed_calls+=${failed_calls:+ < }${failed_file##*/}:$failed_line
    done
}

# describe_failure STATUS: at most 11 lines, because CI shows the last 12.
describe_failure() {
    echo "$suite failed in step ${current_step:-}, after $SECONDS s, with status $1"
    [ -z "${failed_calls:-}" ] || echo "at $failed_calls: $(sed -n "${failed_line}s/^ *//p" "$failed_file")"
    if [ -s "$failure_log" ]; then
        head -n 1 "$failure_log"
        tail -n +2 "$failure_log" | tail -n 5
    elif [ -f /dev/stderr ]; then
        # A plain command has failed, so its message is at the end of the log.
        tail -n 9 /dev/stderr
    fi
}

# The hooks run in subshells, so that no failure of theirs can lose the report.
end_steps() {
    local code=$? text='' background status
    set +e
    trap - ERR
    if [ $code != 0 ]; then
        text=$(describe_failure $code)
        (show_state)
    fi
    background=$(jobs -rp)
    # Otherwise the shell may announce a killed job below the report.
    disown -a
    : > "$failure_log"
    (
        set -e
        # shellcheck disable=SC2086
        tear_down $background
    )
    status=$?
    if [ $code = 0 ] && [ $status != 0 ]; then
        code=$status text=$(current_step=tear_down failed_calls='' describe_failure $status)
    fi
    rm -f "$failure_log"
    [ -z "$text" ] || tee "${report_file:-/dev/null}" <<< "$text" >&2
    exit $code
}
