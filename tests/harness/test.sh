#!/usr/bin/env bash
# Tests that the shared assertions can fail, and how run.sh keeps its table, in a copy whose suites are mocks.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=tests/system/machines/assert.sh
. "$here/../system/machines/assert.sh"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
unset KEELSON_RUN_DIR KEELSON_SEED
repo=$work/repo
export WORK=$work CARGO_TARGET_DIR=$work/target

create_repository() {
    rm -rf "$repo"
    install -D "$here/../run.sh" "$repo/tests/run.sh"
    install -D -t "$repo/tests/harness" "$here"/{stages,needs,prepare,results}.sh
    install -D -t "$repo/deploy/lib" "$here/../../deploy/lib/build.sh"
    install /bin/true "$repo/tests/harness/install.sh"
    cat > "$repo/tests/harness/suites.sh" << 'END'
run_suite() {
    echo "$1" >> "$WORK/ran"
    [ -z "${EDIT:-}" ] || echo "$RANDOM" >> "$EDIT"
    [ "$1" != "${FAIL:-}" ] || return "${STATUS:-1}"
}
END
    printf '| %s | %s | - | %s | |\n' lint ci 1 churn long 5 semver long 10 unmeasured long '' > "$repo/tests/README.md"
    git init --quiet "$repo"
    change product.rs
}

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
    printf '| %s | long | machines, optimized | 1 | |\n' hosts images status >> "$repo/tests/README.md"
    cat > "$repo/tests/harness/suites.sh" << 'END'
prepare() { :; }
run_suite() {
    echo "$1" >> "$WORK/ran"
    # The first suite ends only once the third has started, which the second job must do.
    [ "$1" != hosts ] || timeout 60 sh -c 'until grep -q status "$WORK/ran"; do sleep 0.1; done'
}
END
    shows 'all tests passed' run --jobs 2 churn hosts images status
    equals 'churn hosts images status' xargs < <(sort "$work/ran")
    equals 'never passed never never passed passed passed' states
    fails_with 'needs a number' run --jobs all long
}

accepts_the_earlier_names_of_suites() {
    printf '| %s | long | - | 1 | |\n' data deletions fuzz-store fuzz-apiserver >> "$repo/tests/README.md"
    shows 'all tests passed' run hardened snapshot data fuzz
    equals 'data deletions fuzz-store fuzz-apiserver' ran
}

keeps_logs_in_the_run_directory() {
    shows 'all tests passed' run churn
    KEELSON_RUN_DIR=$work/second shows 'all tests passed' run semver
    shows churn cat "$CARGO_TARGET_DIR/stages/summary"
    shows semver cat "$work/second/stages/summary"
    equals 'never passed passed never' states
}

lists_the_time_of_each_test() {
    cat > "$repo/tests/harness/suites.sh" << 'END'
run_suite() { printf '        PASS [%8ss] (  1/558) crate::program %s\n' 0.012 module::quick 29.402 module::slow; }
END
    shows 'all tests passed' run lint
    equals '29.402 lint crate::program module::slow 0.012 lint crate::program module::quick' xargs < "$CARGO_TARGET_DIR/stages/times.tsv"
}

for test in assertions_refuse_a_failed_command records_one_row_for_each_suite keeps_a_failure_until_the_code_changes \
    passes_go_stale_with_their_sources records_no_partial_or_interrupted_run runs_the_most_needed_suites_that_fit \
    runs_machine_suites_side_by_side accepts_the_earlier_names_of_suites keeps_logs_in_the_run_directory \
    lists_the_time_of_each_test records_no_pass_of_a_long_suite_with_a_used_seed; do
    create_repository
    $test
    say "$test"
done
