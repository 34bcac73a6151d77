#!/usr/bin/env bash
# Runs formatting, lints and all tests that CI runs. Needs root; installs what is missing with apt.
#   tests/run.sh [--no-cluster]     --no-cluster leaves out the tests that start clusters
set -euo pipefail
cd "$(dirname "$0")/.."
cluster=yes
[ "${1:-}" != --no-cluster ] || cluster=no
export CARGO_TERM_COLOR=never

say() { printf '\n=== [%4ds] %s\n' "$SECONDS" "$*"; }

missing=()
command -v protoc > /dev/null || missing+=(protobuf-compiler)
[ -e /usr/include/google/protobuf/descriptor.proto ] || missing+=(libprotobuf-dev)
command -v gcc > /dev/null || missing+=(build-essential)
command -v etcd > /dev/null || missing+=(etcd-server)
command -v etcdctl > /dev/null || missing+=(etcd-client)
command -v nft > /dev/null || missing+=(nftables)
command -v conntrack > /dev/null || missing+=(conntrack)
command -v curl > /dev/null || missing+=(curl)
command -v ip > /dev/null || missing+=(iproute2)
command -v mkfs.ext4 > /dev/null || missing+=(e2fsprogs)
command -v containerd > /dev/null || missing+=(containerd runc)
command -v crun > /dev/null || missing+=(crun)
[ -x /usr/lib/cni/bridge ] || missing+=(containernetworking-plugins)
command -v busybox > /dev/null || missing+=(busybox-static)
command -v debootstrap > /dev/null || missing+=(debootstrap)
command -v systemd-nspawn > /dev/null || missing+=(systemd-container)
command -v openssl > /dev/null || missing+=(openssl)
command -v iptables > /dev/null || missing+=(iptables)
command -v unzip > /dev/null || missing+=(unzip)
command -v zstd > /dev/null || missing+=(zstd)
command -v jq > /dev/null || missing+=(jq)
compgen -G '/usr/lib/*/faketime/libfaketimeMT.so.1' > /dev/null || missing+=(libfaketime)
command -v shellcheck > /dev/null || missing+=(shellcheck)
command -v npm > /dev/null || missing+=(nodejs npm)
command -v chromium > /dev/null || missing+=(chromium fonts-liberation)
python3 -c 'import ensurepip' 2> /dev/null || missing+=(python3-venv)
if [ ${#missing[@]} -gt 0 ]; then
    say "installing ${missing[*]}"
    export DEBIAN_FRONTEND=noninteractive
    apt-get -qq update
    apt-get -qq install -y --no-install-recommends "${missing[@]}" > /dev/null
fi
command -v cargo-nextest > /dev/null || { say "installing cargo-nextest"; cargo install --locked cargo-nextest; }

# Upstream's programs, client libraries and the machine image are fetched while we compile.
prepare() {
    local reference
    for reference in kubernetes etcd; do tests/harness/reference/fetch.sh $reference; done
    [ $cluster = yes ] || return 0
    for reference in etcd-old kubectl-old docker-registry nginx prometheus rsyslog traefik; do tests/harness/reference/fetch.sh $reference; done
    tests/fixtures/clients/install.sh
    deploy/kubectl/fetch.sh "$(dpkg --print-architecture)"
    tests/system/machines/base.sh "${KEELSON_MACHINES:-/var/lib/keelson/machines}/base"
}
target=${CARGO_TARGET_DIR:-$PWD/target}
export KEELSON_BIN=$target/programs
mkdir -p "$target"
prepare > "$target/prepare.log" 2>&1 &
preparing=$!

fixtures=${KEELSON_SPEC:-../shared/spec}/fixtures
ignored=all
[ -d "$fixtures" ] || ignored=default
gateway_crds=${KEELSON_SPEC:-../shared/spec}/gateway-api

# Always the whole workspace: a selection by package has other features and would compile its dependencies again.
nextest=(cargo nextest run --workspace --locked --run-ignored "$ignored" -E)

logs=$target/stages
rm -rf "$logs"
mkdir -p "$logs"

# stage NAME COMMAND...: runs a command and then prints its output in one piece. A failure is recorded for the summary.
stage() {
    local log=$logs/${1//[^a-zA-Z0-9]/-}.log result=passed
    local TIMEFORMAT='%0R %0U %0S' wall user system
    { time "${@:2}" > "$log" 2>&1 || result=FAILED; } 2> "$log.time"
    read -r wall user system < "$log.time"
    printf '%s %6s %6s %6s  %s\n' "$result" "$wall" "$user" "$system" "$1" >> "$logs/summary"
    [ $result = passed ] || { printf '\n--- %s\n' "$1" && tail -n 12 "$log" | cut -c 1-300; } >> "$logs/failures"
    { flock 9 && say "$1: $result" && cat "$log"; } 9> "$logs/lock"
}

summary() {
    local code=$?
    [ -e "$logs/summary" ] || exit $code
    say "stages, in seconds"
    printf 'result %6s %6s %6s\n' wall user system
    cat "$logs/summary"
    [ $ignored = all ] ||
        echo "skipped: the tests marked \"needs upstream's fixtures\", because $fixtures is missing (see tests/fixtures/spec/README.md)"
    [ -d "$gateway_crds" ] || echo "skipped: the Gateway API's tests, because $gateway_crds is missing (see tests/differential/edge/README.md)"
    [ $cluster = yes ] || echo "skipped: the tests that start clusters"
    [ ! -e "$logs/failures" ] || { say "last lines of the failed stages" && cat "$logs/failures"; }
    [ $code != 0 ] || say "all tests passed"
    exit $code
}
trap summary EXIT
stop_on_failure() { ! grep -q ^FAILED "$logs/summary" || exit 1; }

lint_scripts() { git ls-files '*.sh' | grep -vxFf tests/tidy/shellcheck-exempt.txt | xargs shellcheck --external-sources --source-path=SCRIPTDIR; }

# The tests run the programs as the package arranges them, with one executable under several names.
collect_programs() {
    rm -rf "$KEELSON_BIN" && mkdir "$KEELSON_BIN" &&
        find "$target/debug" -maxdepth 1 -type f -executable -exec ln -t "$KEELSON_BIN" {} + &&
        (. deploy/lib/build.sh && link_shared_programs "$KEELSON_BIN")
}

# Clippy gets the processor time that the tests leave unused. Its own directory keeps it from locking theirs.
# Test hosts have their own cgroups, which `nice` does not weigh against, so it runs in a session with a low weight too.
lint_rust() {
    setsid --wait nice -n 19 bash -c '{ echo 19 > /proc/self/autogroup; } 2> /dev/null; exec "$@"' - \
        cargo clippy --workspace --all-targets --locked --target-dir "$target/lint" -- -D warnings
}

stage "rustfmt" cargo fmt --all --check
stage "shellcheck" lint_scripts
stage "choice of kubectl" deploy/kubectl/test.sh
stage "dashboard lints and unit tests" addons/dashboard/tests/check.sh
stage "lints of the edge tests" tests/differential/edge/lint.sh
stage "build" cargo build --workspace --all-targets --locked
stop_on_failure
collect_programs
stage "reference pages" docs/reference/generate.sh --check
wait $preparing || { cat "$target/prepare.log"; exit 1; }
# Unwritten compiler output would delay the stores' own syncs.
sync
stage "clippy" lint_rust &
stage "unit, simulation, API and differential tests" "${nextest[@]}" 'not binary(scenarios) & not binary(store) & not package(keelson-store-tests)'
stage "documentation tests" cargo test --workspace --doc --locked -q
[ $cluster = yes ] || { wait; stop_on_failure; exit 0; }

mkdir -p "$target/path"
ln -sf "$(tests/harness/reference/fetch.sh kubernetes)/kubectl" "$target/path/"
export PATH=$target/path:$PATH
# The stores' elections and etcdctl have timeouts of a few seconds, so no other test runs beside them.
stage "store transcripts, on kube-store and etcd" "${nextest[@]}" 'package(keelson-tests) & binary(store)'
stage "store processes under faults" "${nextest[@]}" 'package(keelson-store-tests)'
stage "fault campaign" "$KEELSON_BIN/keelson-campaign" --seed 48 --faults 10 --bin-dir "$KEELSON_BIN"
stage "kubelet against upstream's" "$KEELSON_BIN/keelson-node-differential" run --lives 16 &
stage "controllers and scheduler against upstream's" "$KEELSON_BIN/keelson-controller-differential"
wait $!

# The other stages mostly wait, and each has its own namespaces, so two groups run side by side.
{
    stage "two machines" tests/system/machines/two.sh "$KEELSON_BIN"
    stage "cleanup by down.sh" tests/harness/isolated.sh tests/system/down.sh
    stage "add-ons" tests/scenarios/addons/run.sh load-balancer local-storage metrics worker-writes
    stage "dashboard in Chromium" addons/dashboard/tests/browser.sh
    stage "README and tutorial" tests/system/manual.sh
    stage "upstream's API server among our components" tests/differential/swaps.sh upstream:kube-apiserver
} &
stage "scenarios and faults" tests/cluster.sh "${nextest[@]}" 'binary(scenarios)' -j 6
stage "README's installation" tests/system/machines/first-steps.sh "$KEELSON_BIN"
[ ! -d "$gateway_crds" ] || stage "Gateway API" tests/differential/edge/gateway.sh
stage "ingress against nginx" tests/differential/edge/nginx.sh
stage "our API server among upstream's components" tests/differential/swaps.sh ours:kube-apiserver
stage "watches and lists on etcd 3.4" tests/cluster.sh --upstream etcd-old \
    "${nextest[@]}" 'binary(scenarios) & test(/::(apply|chain|clients|custom-resources)$/)' -j 6
wait
stop_on_failure
