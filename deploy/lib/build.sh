# shellcheck shell=bash disable=SC2154
# What the scripts that compile Keelson share; sourced, not run. Expects: repo.

# The crates whose executables are installed.
shipped_packages=(kube-store kube-apiserver kube-controller-manager kube-scheduler kubelet kube-proxy
    keelson-ingress keelson-supervisor keelson-multicall)
# Cargo's options for the served Kubernetes version's types. Without them, the crates have 1.36's, as they were released.
shipped_features=(--no-default-features --features=k8s-openapi/v1_37)
# The commit that compatibility is checked against.
# shellcheck disable=SC2034
last_release=36cbd02e
# The release before it. Upgrades are tested from both.
# shellcheck disable=SC2034
older_release=c5e78264
# The last release with the previous Kubernetes version.
# shellcheck disable=SC2034
previous_minor_release=340b7d2a

# Prints the name of each program under addons/, which is also its crate's name.
addon_programs() { grep -h -m 1 '^name = ' "$repo"/addons/*/Cargo.toml | cut -d'"' -f2; }

# Prints the CRD of HTTPRoute. The Gateway API's others are beside it.
find_route_crd() {
    local crds
    crds=$("$repo/tests/harness/reference/fetch.sh" gateway-api) && echo "$crds/gateway.networking.k8s.io_httproutes.yaml"
}

# build_programs DIR [CARGO OPTION...]: compiles every program. DIR is where cargo puts them with these options.
build_programs() {
    (cd "$repo" && cargo build --locked --bins "${shipped_packages[@]/#/--package=}" "${shipped_features[@]}" "${@:2}") &&
        link_shared_programs "$1"
}

# build_release DIR [CARGO OPTION...]: compiles the programs as they are shipped.
build_release() { with_release_flags build_programs "$1" --release "${@:2}"; }

# with_release_flags COMMAND...: LTO needs the bitcode of every library.
with_release_flags() {
    RUSTFLAGS="${RUSTFLAGS:-} -C embed-bitcode=yes" RUSTC_WORKSPACE_WRAPPER=$repo/deploy/lib/rustc-lto.sh "$@"
}

# link_shared_programs DIR: gives keelson-multicall the names of the programs that it contains. The array `emulator`,
# if set, is the command that runs programs of another architecture.
link_shared_programs() {
    local names name
    names=$("${emulator[@]}" "$1/keelson-multicall" --list) || return
    for name in $names; do
        [ "$1/$name" -ef "$1/keelson-multicall" ] || ln -f "$1/keelson-multicall" "$1/$name" || return
    done
}
