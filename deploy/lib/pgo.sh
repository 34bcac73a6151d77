# shellcheck shell=bash disable=SC2154
# Profile-guided optimization of the API server and the store; sourced after build.sh, not run. Expects: repo, target.

pgo_programs=(kube-apiserver kube-store)
# These crates are compiled again, and so are all that depend on them.
pgo_crates=(keelson-machinery keelson-store-raft keelson-store-mvcc keelson-store-disk)

# Prints the llvm-profdata that can read this compiler's profiles.
find_profdata() {
    local program major
    major=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
    for program in "${LLVM_PROFDATA:-}" "$(rustc --print target-libdir)/../bin/llvm-profdata" llvm-profdata{"-$major",}; do
        if "$program" --version 2> /dev/null | grep -q "version $major\."; then echo "$program" && return; fi
    done
    echo "error: llvm-profdata $major is missing: run 'rustup component add llvm-tools', or set LLVM_PROFDATA" >&2
    return 1
}

# build_servers FLAG: compiles them in $target/pgo. Cargo does not see the flag, so it would reuse what it has built.
build_servers() (
    cd "$repo" || exit
    export CARGO_TARGET_DIR=$target/pgo KEELSON_PGO_FLAG=$1
    cargo clean --release "${pgo_crates[@]/#/--package=}" && with_release_flags cargo build --locked --release \
        "${shipped_packages[@]/#/--package=}" --package keelson-bench "${shipped_features[@]}" "${pgo_programs[@]/#/--bin=}"
)

# train DIR CRD: runs the benchmarks at a small size on these programs.
train() {
    local bench=("$repo/tests/harness/isolated.sh" "$1/bench" scale) sides=(--baseline "$1" --rounds 1)
    "${bench[@]}" compare "${sides[@]}" --nodes 100 --pods 2000 --distinct &&
        "${bench[@]}" requests "${sides[@]}" --apps 100 --requests 1000 --route-crd "$2"
}

# build_optimized DIR: a release build with `bench` in $target/release, and in DIR the same with optimized servers.
# Needs root, and the Gateway API's CRDs.
build_optimized() {
    local profdata crd work=$target/pgo
    profdata=$(find_profdata) && crd=$(find_route_crd) && build_release "$target/release" --package keelson-bench || return
    rm -rf "$work" "$1" && mkdir -p "$work" "$1" && cp -a --reflink=auto "$target/release" "$work/" &&
        find "$target/release" -maxdepth 1 -type f -executable -exec ln -t "$1" {} + || return
    build_servers "-Cprofile-generate=$work/profiles" && ln -f "${pgo_programs[@]/#/$work/release/}" "$1/" &&
        LLVM_PROFILE_FILE=$work/profiles/%m.profraw train "$1" "$crd" > "$work/training.log" &&
        "$profdata" merge --output "$work/merged.profdata" "$work/profiles" &&
        build_servers "-Cprofile-use=$work/merged.profdata" && ln -f "${pgo_programs[@]/#/$work/release/}" "$1/"
}
