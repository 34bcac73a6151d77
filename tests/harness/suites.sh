# shellcheck shell=bash disable=SC2154
# The command of each suite in tests/README.md; sourced, not run. Expects: target, ignored, optimized, previous, older,
# previous_minor, KEELSON_BIN.
# A command that makes no network namespace of its own runs under `isolated`.

isolated() { tests/harness/isolated.sh "$@"; }

unit_tests='(kind(lib) & !package(keelson-store-tests)) | package(keelson-tidy)'
store_settings_tests='(package(keelson-store-tests) & test(/^(flags|foreign|limits|operators|refusals)::/))'
wireguard_tests='(package(keelson-network-tests) & test(/^wireguard::/))'

lint_scripts() {
    git ls-files --stage '*.sh' | grep -v ^120000 | cut -f2 | grep -vxFf tests/tidy/shellcheck-exempt.txt |
        xargs shellcheck --external-sources --source-path=SCRIPTDIR
}

# A new directory for clippy starts with the build's macros, build scripts and C libraries, which it would compile again.
seed_lint_directory() {
    [ ! -e "$target/lint" ] && [ -d "$target/debug/deps" ] || return 0
    mkdir -p "$target/lint/debug/deps" &&
        find "$target/debug/deps" -maxdepth 1 -type f -name 'lib*' -exec ln -t "$target/lint/debug/deps" {} + &&
        cp -a "$target/debug"/{build,.fingerprint} "$target/lint/debug/"
}

# Clippy's own directory keeps it from locking that of the tests.
lint_rust() {
    seed_lint_directory || return
    in_idle_time cargo clippy --workspace --all-targets --locked --target-dir "$target/lint" -- -D warnings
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
    program=$(cargo test --workspace --frozen --no-run --test network --message-format json |
        jq -r 'select(.target.name == "network") | .executable')
    tests/system/vm/kernel.sh env KEELSON_BIN="$KEELSON_BIN" "$program" wireguard::
}

# Encrypted pods must reach 90% of the throughput of pods on a plain WireGuard link.
measure_wireguard() {
    cargo build --workspace --frozen --example wireguard-throughput || return
    tests/system/vm/kernel.sh env KEELSON_BIN="$KEELSON_BIN" "$target/debug/examples/wireguard-throughput" |
        awk -F': ' '{ print } /keelson-network, pods/ { ours += $2 } /plain link, pods/ { plain += $2 }
            END { exit !(plain && ours >= 0.9 * plain) }'
}

run_suite() {
    local seed=${KEELSON_SEED:-1} bin=$KEELSON_BIN edge=tests/differential/edge machines=tests/system/machines tests nextest
    read -ra tests <<< "$(tests_of "$1")"
    nextest=(cargo nextest run --workspace --frozen "${tests[@]}" --run-ignored "$ignored" -E)
    case $1 in
        rustfmt) cargo fmt --all --check ;;
        shellcheck) lint_scripts ;;
        workflows | dependencies) "tests/tidy/$1.sh" ;;
        book) docs/book/build.sh ;;
        reference-pages) docs/reference/generate.sh --check ;;
        unit) isolated "${nextest[@]}" "$unit_tests" ;;

        clippy) lint_rust ;;
        kubectl-choice) deploy/kubectl/test.sh ;;
        sample-image) deploy/images/test.sh ;;
        runner) tests/harness/test.sh && $machines/test-steps.sh ;;
        release-resume) deploy/release/test-resume.sh ;;
        dashboard-checks) addons/dashboard/tests/check.sh ;;
        python-lints) $edge/lint.sh ;;
        integration) isolated "${nextest[@]}" "!($unit_tests | binary(scenarios) | binary(store) | package(keelson-store-tests) | $wireguard_tests)" ;;
        doc-tests) isolated cargo test --workspace --doc --frozen -q ;;
        store-transcripts) isolated "${nextest[@]}" 'package(keelson-tests) & binary(store)' ;;
        store-faults) isolated "${nextest[@]}" "package(keelson-store-tests) & !$store_settings_tests" ;;
        store-settings) isolated "${nextest[@]}" "$store_settings_tests" ;;
        campaign) "$bin/keelson-campaign" --seed 48 --faults 10 --bin-dir "$bin" ;;
        envtest) deploy/envtest/test.sh "$bin" ;;
        kubelet) "$bin/keelson-node-differential" run --lives 16 && "$bin/keelson-node-differential" handover ;;
        controllers) isolated "$bin/keelson-controller-differential" ;;
        scenarios | faults) tests/cluster.sh --slow-pass tests/scenarios/run.sh --run-ignored "$ignored" -E "test(/^$1::/)" -j 6 ;;
        addons) tests/scenarios/addons/run.sh load-balancer local-storage metrics worker-writes ;;
        dashboard) addons/dashboard/tests/browser.sh ;;
        gateway | nginx | streams) "$edge/$1.sh" ;;
        two-machines) $machines/two.sh "$bin" ;;
        first-steps) $machines/first-steps.sh "$bin" ;;
        down) isolated tests/system/down.sh ;;
        manual | local-nodes) "tests/system/$1.sh" ;;

        old-etcd)
            tests/cluster.sh --upstream etcd-old tests/scenarios/run.sh -E 'test(/::(apply|chain|clients|custom-resources)$/)' -j 6
            ;;
        semver) tests/tidy/semver.sh ;;
        release-site) deploy/release/test.sh ;;
        served) tests/cluster.sh --addons all tests/tidy/served.sh ;;
        api-long) isolated "$bin/keelson-differential" --requests 100000 --seed "$seed" ;;
        kubelet-bugs) "$bin/keelson-node-differential" run --directed ;;
        kubelet-long) compare_kubelets "$bin/keelson-node-differential" "$seed" ;;
        kubelet-days) "$bin/keelson-node-differential" bad-days --seed "$seed" --days 100 --parallel 12 ;;
        controllers-days) isolated "$bin/keelson-controller-differential" --bad-days 50 --seed "$(seq -s , "$seed" $((seed + 5)))" ;;
        controllers-bugs) isolated "$bin/keelson-controller-differential" --directed ;;
        controllers-long) isolated "$bin/keelson-controller-differential" --seed "$seed" --cases 170 ;;
        gateway-long) $edge/gateway.sh differential --long ;;
        nginx-long) $edge/nginx.sh --rounds 100 ;;
        dashboard-long) addons/dashboard/tests/browser.sh --long ;;
        campaign-long) "$optimized/keelson-campaign" --seed "$seed" --bin-dir "$optimized" ;;
        histories) tests/system/campaign/histories.sh "$optimized" "$seed" $((seed + 19)) ;;
        store-simulation) isolated cargo run --frozen --profile long --example seeds "$seed" 10000 ;;
        kubeadm-simulation) simulate_kubeadm "$seed" ;;
        combinations) KEELSON_COMBINATIONS=100000 isolated tests/harness/unit-test.sh keelson_ingress combinations ;;
        policies) KEELSON_POLICY_SEEDS=$seed..$((seed + 300)) isolated "${nextest[@]}" 'test(random_policies)' ;;
        certificate-requests) tests/cluster.sh "$bin/certificate-requests" --seed "$seed" --count 100000 ;;
        extremes) tests/system/extremes/run.sh --seed "$seed" ;;
        extremes-cost) KEELSON_BIN=$optimized tests/system/extremes/run.sh cost --seed "$seed" ;;
        churn) tests/cluster.sh "$bin/churn" --seed "$seed" mixed 3000 && tests/cluster.sh "$bin/churn" short-lived 1000 ;;
        fuzz-*) tests/harness/fuzz.sh "${1#fuzz-}" 600 ;;
        prometheus | logs | opensearch | acme) tests/scenarios/addons/run.sh "$1" ;;
        programs) tests/scenarios/programs/run.sh ;;
        node-checks) DRIVERS=$bin tests/cluster.sh tests/system/node/checks.sh ;;
        node-trees) DRIVERS=$bin tests/cluster.sh --addons local-storage tests/system/node/trees.sh ;;
        node-checks-upstream) DRIVERS=$bin tests/cluster.sh --upstream kubelet tests/system/node/checks.sh ;;
        node-faults | node-containerd2) "tests/system/node/${1#node-}.sh" ;;
        eviction-v2)
            tests/system/vm/kernel.sh env KEELSON_BIN="$bin" tests/system/node/faults.sh reserved_memory_is_enforced \
                finished_pods_are_removed_first useless_evictions_are_skipped terminating_pod_is_evicted
            ;;
        node-vm) tests/system/node/vm.sh "$optimized" ;;
        wireguard) test_wireguard ;;
        wireguard-throughput) measure_wireguard ;;
        selinux | apparmor) tests/system/vm/hosts.sh "$1" "$bin" ;;
        nat | cgroup-v2) "tests/system/vm/$1.sh" "$optimized" ;;
        adopt-ipvs | numa | memory-qos) "tests/system/vm/$1.sh" "$bin" ;;
        power-cuts) tests/system/vm/power-cuts.sh "$optimized" ;;
        first-steps-vm) tests/system/vm/run.sh --blank "$optimized" ;;
        kind) tests/system/kind/run.sh "$optimized" ;;
        kind-vm) tests/system/kind/vm.sh "$optimized" ;;
        stock-host) tests/system/vm/run.sh "$optimized" ;;
        swaps) KEELSON_BIN=$optimized tests/differential/swaps.sh ;;
        endurance) KEELSON_BIN=$optimized tests/cluster.sh --addons all tests/system/endurance/run.sh "$optimized/bench" ;;
        upgrade | rollouts | edge) "$machines/$1.sh" "$previous" "$optimized" ;;
        upgrade-older) $machines/upgrade.sh "$older" "$optimized" ;;
        minor-upgrade) $machines/minor-upgrade.sh "$previous_minor" "$optimized" ;;
        status-checks) $machines/status.sh "$optimized" ;;
        restore) $machines/ha.sh "$optimized" ;;
        *) "$machines/$1.sh" "$optimized" ;;
    esac
}
