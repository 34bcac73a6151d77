# shellcheck shell=bash disable=SC2034,SC2154
# Runs a suite's command from tests/suites.tsv, and defines the functions and variables that those commands use; sourced, not run.
# Expects: target, optimized, previous, older, previous_minor, KEELSON_BIN, build.sh, host.sh and table.sh.
# A command that makes no network namespace of its own runs under `isolated`.

isolated() { tests/harness/isolated.sh "$@"; }

# nextest FILTER: runs tests from the suite's test programs.
nextest() { isolated cargo nextest run --workspace "${shipped_features[@]}" --frozen "${tests[@]}" -E "($1) - ${left_out:-none()}"; }

# These read upstream's fixtures. They become `left_out` on a host that cannot download those.
fixture_tests='test(/::upstream_fixtures_/)'
unit_tests='(kind(lib) & !package(keelson-store-tests)) | package(keelson-tidy)'
store_settings_tests='(package(keelson-store-tests) & test(/^(flags|foreign|limits|operators|refusals)::/))'
wireguard_tests='(package(keelson-network-tests) & test(/^wireguard::/))'

# Another version of ShellCheck has other lints.
lint_scripts() {
    local shellcheck
    shellcheck=$(tests/harness/reference/fetch.sh shellcheck)/shellcheck || return
    git ls-files --stage '*.sh' | grep -v ^120000 | cut -f2 | grep -vxFf tests/tidy/shellcheck-exempt.txt |
        xargs "$shellcheck" --external-sources --source-path=SCRIPTDIR || return
    # The commands keep their line numbers. The runner sets their variables.
    cut -f "${columns[command]}" tests/suites.tsv | "$shellcheck" --shell=bash --exclude=SC2154 -
}

has_minimum_rust() { [ "$(version_of rustc --version)" = "$(minimum_rust)" ]; }

# Clippy's own directory keeps it from locking that of the tests. A later Rust has lints that the code has never met.
lint_rust() {
    local level=(-D warnings)
    has_minimum_rust || { level=(--cap-lints warn) && echo "note: clippy's lints are errors only with Rust $(minimum_rust)" >> "$logs/notes"; }
    in_idle_time cargo clippy --workspace "${shipped_features[@]}" --all-targets --locked --target-dir "$target/lint" -- "${level[@]}"
}

# compare_kubelets PROGRAM SEED: the lives mostly wait, so their two halves and the handovers run side by side.
compare_kubelets() {
    local first pid pids=() status=0
    for first in 0 500; do
        "$1" run --seed "$2" --first $first --lives 500 --successors 3 &
        pids+=($!)
    done
    "$1" handover --seed "$2" --rounds 60 || status=$?
    for pid in "${pids[@]}"; do wait "$pid" || status=$?; done
    return $status
}

# simulate_kubeadm SEED: the simulation has one thread, so two halves of its 10,000 histories run side by side.
simulate_kubeadm() {
    printf '%s..=%s\n' "$1" $(($1 + 4999)) $(($1 + 5000)) $(($1 + 9999)) |
        isolated xargs -P 2 -I RANGE env KEELSON_SIM_SEEDS=RANGE tests/harness/unit-test.sh kubeadm sim::histories
}

test_wireguard() {
    local program
    command -v wg > /dev/null || { echo "install wireguard-tools" >&2; return 1; }
    program=$(cargo test --workspace "${shipped_features[@]}" --frozen --no-run --test network --message-format json |
        jq -r 'select(.target.name == "network") | .executable')
    tests/system/vm/kernel.sh env KEELSON_BIN="$KEELSON_BIN" "$program" wireguard::
}

# Encrypted pods must reach 90% of the throughput of pods on a plain WireGuard link.
measure_wireguard() {
    cargo build --workspace "${shipped_features[@]}" --frozen --example wireguard-throughput || return
    tests/system/vm/kernel.sh env KEELSON_BIN="$KEELSON_BIN" "$target/debug/examples/wireguard-throughput" |
        awk -F': ' '{ print } /keelson-network, pods/ { ours += $2 } /plain link, pods/ { plain += $2 }
            END { exit !(plain && ours >= 0.9 * plain) }'
}

run_suite() {
    local seed=${KEELSON_SEED:-1} bin=$KEELSON_BIN tests
    mapfile -t tests < <(options test "$1")
    eval "$(cell command "$1")"
}
