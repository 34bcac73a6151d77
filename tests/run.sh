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
command -v jq > /dev/null || missing+=(jq)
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
    for reference in kubernetes etcd; do tests/reference/fetch.sh $reference; done
    [ $cluster = yes ] || return 0
    for reference in etcd-old kubectl-old docker-registry prometheus rsyslog; do tests/reference/fetch.sh $reference; done
    tests/clients/install.sh
    tests/machines/base.sh "${KEELSON_MACHINES:-/var/lib/keelson/machines}/base"
}
target=${CARGO_TARGET_DIR:-$PWD/target}
export KEELSON_BIN=$target/debug
mkdir -p "$target"
prepare > "$target/prepare.log" 2>&1 &
preparing=$!

fixtures=${KEELSON_SPEC:-../shared/spec}/fixtures
ignored=all
if [ ! -d "$fixtures" ]; then
    echo "$fixtures is missing: the tests of upstream's fixtures cannot run (see tests/spec/README.md)"
    [ "${CI:-}" != true ] || exit 1
    ignored=default
fi

# Always the whole workspace: a selection by package has other features and would compile its dependencies again.
nextest=(cargo nextest run --workspace --locked --run-ignored "$ignored" -E)

say "formatting and lints"
cargo fmt --all --check
git ls-files '*.sh' | grep -vxFf tests/shellcheck-exempt.txt | xargs shellcheck --external-sources --source-path=SCRIPTDIR
addons/dashboard/tests/check.sh
cargo clippy --workspace --all-targets --locked -- -D warnings
say "build"
cargo build --workspace --all-targets --locked
docs/reference/generate.sh --check
wait $preparing || { cat "$target/prepare.log"; exit 1; }
# Unwritten compiler output would delay the stores' own syncs.
sync
say "unit, simulation, API and differential tests"
"${nextest[@]}" 'not binary(scenarios) & not binary(store) & not package(keelson-store-tests)'
say "documentation tests"
cargo test --workspace --doc --locked -q
[ $cluster = yes ] || exit 0

mkdir -p "$target/path"
ln -sf "$(tests/reference/fetch.sh kubernetes)/kubectl" "$target/path/"
export PATH=$target/path:$PATH
say "store transcripts, on kube-store and etcd"
"${nextest[@]}" 'package(keelson-tests) & binary(store)'
say "store processes under faults"
"${nextest[@]}" 'package(keelson-store-tests)'
say "cleanup by down.sh"
tests/isolated.sh tests/down.sh
say "two machines"
tests/machines/two.sh "$KEELSON_BIN"
say "scenarios and faults"
tests/cluster.sh "${nextest[@]}" 'binary(scenarios)' -j 6
say "add-ons"
tests/addons/run.sh local-storage metrics
say "dashboard in Chromium"
addons/dashboard/tests/browser.sh
say "scenarios with upstream's components"
tests/swaps.sh ours:kube-apiserver upstream:kube-apiserver
say "watches and lists on etcd 3.4"
tests/cluster.sh --upstream etcd-old "${nextest[@]}" 'binary(scenarios) & test(/::(apply|chain|clients|custom-resources)$/)' -j 6
say "all tests passed"
