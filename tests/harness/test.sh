#!/usr/bin/env bash
# Tests that the shared assertions can fail, and how run.sh keeps its table, in a copy whose suites are mocks.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
. "$here/../system/machines/assert.sh"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
unset KEELSON_RUN_DIR KEELSON_SEED
repo=$work/repo
export WORK=$work CARGO_TARGET_DIR=$work/target

create_repository() {
    rm -rf "$repo"
    install -D "$here/../run.sh" "$repo/tests/run.sh"
    install -D -t "$repo/tests/harness" "$here"/{stages,table,prepare,results,suites}.sh
    install -D -t "$repo/deploy/lib" "$here"/../../deploy/lib/{build,host}.sh
    install -D -t "$repo/deploy/images" "$here/../../deploy/images/programs.sh"
    cat >> "$repo/tests/harness/suites.sh" << 'END'
install_needs() { :; }
prepare() { :; }
mock() {
    echo "$1" >> "$WORK/ran"
    [ -z "${EDIT:-}" ] || echo "$RANDOM" >> "$EDIT"
    [ "$1" != "${FAIL:-}" ] || return "${STATUS:-1}"
}
END
    head -n 1 "$here/../suites.tsv" > "$repo/tests/suites.tsv"
    tier=ci add lint
    minutes=5 add churn
    minutes=10 sources=tests/tidy add semver
    minutes=- add unmeasured
    git init --quiet "$repo"
    change product.rs
}

# add SUITE [COMMAND]: a row whose other cells come from the variables that are named like their columns.
add() {
    printf '%s\t' "$1" "${tier:-long}" "${minutes:-1}" "${needs:--}" Nothing "${2:-mock $1}" "${options:--}"
    echo "${sources:--}"
} >> "$repo/tests/suites.tsv"

# change FILE: commits a new version.
change() {
    mkdir -p "$(dirname "$repo/$1")"
    echo "$RANDOM" >> "$repo/$1"
    git -C "$repo" add --all
    git -C "$repo" -c user.name=test -c user.email=test@example.com commit --quiet -m change
}

run() { : > "$work/ran" && "$repo/tests/run.sh" "$@"; }
ran() { xargs < "$work/ran"; }
states() { { run status "$@" || [ $? = 1 ]; } | sed '$d' | awk '{ print $2 }' | xargs; }

assertions_refuse_a_failed_command() {
    fails_with 'status 127' equals '' no-such-command
    fails_with 'status 3' equals 0 sh -c 'echo 0; exit 3'
    fails_with "got 'a'" equals '' echo a
    absent grep needle /dev/null
    fails_with 'status 2' absent grep needle "$work/missing"
    fails_with 'status 0: needle' absent grep needle <<< needle
    fails_with 'refused' absent sh -c 'echo refused >&2; exit 1'
    omits needle echo hay
    fails_with 'status 1' omits needle false
    fails_with 'a needle' omits 'ne+dle' echo a needle
}

records_one_row_for_each_suite() {
    equals 'never never never never' states
    KEELSON_SEED=7 shows 'all tests passed' run long
    KEELSON_SEED=7 FAIL=lint fails_with 'lint: FAILED' run lint
    equals 'failed passed passed passed' states
    KEELSON_SEED=8 shows 'all tests passed' run churn
    equals 'suite,seed churn,8 lint,7 semver,7 unmeasured,7' xargs < <(cut -f 1,5 --output-delimiter , "$repo/tests/results.tsv")
    fails_with '3 passed, 1 failed, 0 stale, 0 never run' run status
}

records_no_pass_of_a_long_suite_with_a_used_seed() {
    KEELSON_SEED=7 shows 'all tests passed' run lint churn
    change product.rs
    KEELSON_SEED=8 shows 'all tests passed' run churn
    change product.rs
    KEELSON_SEED=7 shows 'churn is not recorded' run lint churn semver
    equals 'passed stale passed never' states
    KEELSON_SEED=7 FAIL=churn fails_with FAILED run churn
    equals 'passed failed passed never' states
}

passes_no_empty_seed_to_a_suite() {
    tier=ci add seeded '! printenv KEELSON_SEED'
    KEELSON_SEED='' shows 'all tests passed' run seeded
}

keeps_a_failure_until_the_code_changes() {
    FAIL=churn fails_with FAILED run churn
    change docs/page.md
    shows 'churn stays failed' run churn
    equals 'never failed never never' states
    change product.rs
    fails_with 'its code has changed since' run status
    shows 'all tests passed' run ci long
    shows '4 passed' run status
}

passes_go_stale_with_their_sources() {
    shows 'all tests passed' run ci long
    change docs/page.md
    equals 'stale passed passed passed' states
    change tests/tidy/check.rs
    equals 'stale passed stale passed' states
    echo uncommitted > "$repo/new.rs"
    equals 'stale stale stale stale' states
    fails_with 'commits since: 2' run status
    equals 'stale stale stale stale' states --since HEAD~1
    equals 'stale passed passed passed' states --since HEAD~2
    EDIT=$repo/new.rs shows 'all tests passed' run churn
    equals 'stale stale stale stale' states
}

records_no_partial_or_interrupted_run() {
    STEPS=one shows 'all tests passed' run churn
    KEELSON_OPTIMIZED_BIN=$work shows 'all tests passed' run churn
    FAIL=churn STATUS=130 fails_with interrupted run churn
    equals 'never never never never' states
}

runs_the_most_needed_suites_that_fit() {
    shows 'all tests passed' run churn
    FAIL=semver fails_with FAILED run semver
    shows 'all tests passed' run due --minutes 19
    equals lint ran
    shows 'no suite is due' run due --minutes 19
    change product.rs
    shows 'all tests passed' run due --minutes 35
    equals 'semver unmeasured churn lint' ran
    fails_with 'needs --minutes' run due
}

runs_machine_suites_side_by_side() {
    # The first suite ends only once the third has started, which the second job must do. The one that runs alone comes after them.
    needs=machines add hosts "mock hosts && timeout 60 sh -c 'until grep -q status $work/ran; do sleep 0.1; done'"
    needs=machines options=alone add upgrade
    needs=machines add images
    needs=machines add status
    shows 'all tests passed' run --jobs 2 churn hosts upgrade images status
    equals 'churn hosts images status upgrade' xargs < <(sort "$work/ran")
    equals upgrade tail -n 1 "$work/ran"
    equals 'never passed never never passed passed passed passed' states
    fails_with 'needs a number' run --jobs all long
}

accepts_the_earlier_names_of_suites() {
    sed -E '1d; s/^([^\t]*)((\t[^\t]*){4})\t[^\t]*/\1\2\tmock \1/' "$here/../suites.tsv" | grep alias: >> "$repo/tests/suites.tsv"
    shows 'all tests passed' run hardened snapshot data fuzz
    equals 'data deletions fuzz-store fuzz-apiserver' ran
}

a_long_pass_depends_only_on_how_its_own_row_runs() {
    shows 'all tests passed' run ci long
    add new
    sed -i 's/Nothing/Something/; s/mock semver/& --all/' "$repo/tests/suites.tsv"
    equals 'stale passed stale passed never' states
}

refuses_a_damaged_row() {
    local damage
    for damage in 's/mock churn//' 's/\tNothing//' s/long/lung/ s/churn/lint/ 's/5\t-/5\tclutser/' 's/churn\t-/churn\tapts:wrk/'; do
        sed -i "3$damage" "$repo/tests/suites.tsv"
        fails_with 'line 3 of tests/suites.tsv is invalid' run lint
        git -C "$repo" checkout --quiet .
    done
}

keeps_logs_in_the_run_directory() {
    shows 'all tests passed' run churn
    KEELSON_RUN_DIR=$work/second shows 'all tests passed' run semver
    shows churn cat "$CARGO_TARGET_DIR/stages/summary"
    shows semver cat "$work/second/stages/summary"
    equals 'never passed passed never' states
}

lists_the_time_of_each_test() {
    add timed "printf '        PASS [%8ss] (  1/558) crate::program %s\\n' 0.012 module::quick 29.402 module::slow"
    shows 'all tests passed' run timed
    equals '29.402 timed crate::program module::slow 0.012 timed crate::program module::quick' xargs < "$CARGO_TARGET_DIR/stages/times.tsv"
}

ends_with_the_report_of_a_failed_test() {
    add hidden "printf '        FAIL [   0.777s] (1/1) crate::program module::broken\\n    its cause\\n     Summary [   1s]\\n' && seq 100 && false"
    run hidden > "$work/output" 2>&1 && return 1
    shows module::broken tail -n 16 "$work/output"
    shows 'its cause' tail -n 16 "$work/output"
}

for test in assertions_refuse_a_failed_command records_one_row_for_each_suite keeps_a_failure_until_the_code_changes \
    passes_go_stale_with_their_sources records_no_partial_or_interrupted_run runs_the_most_needed_suites_that_fit \
    runs_machine_suites_side_by_side accepts_the_earlier_names_of_suites keeps_logs_in_the_run_directory \
    lists_the_time_of_each_test records_no_pass_of_a_long_suite_with_a_used_seed passes_no_empty_seed_to_a_suite \
    a_long_pass_depends_only_on_how_its_own_row_runs refuses_a_damaged_row ends_with_the_report_of_a_failed_test; do
    create_repository
    $test
    say "$test"
done
