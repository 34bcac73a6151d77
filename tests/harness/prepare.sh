# shellcheck shell=bash disable=SC2034,SC2154
# Installs, fetches and builds what the selected suites need; sourced, not run.
# Expects: names, mode, target, logs, optimized, KEELSON_BIN, host.sh, table.sh, and the functions selects and is_recorded.
#
# Every build names the whole workspace: a selection by package has other features and would compile its dependencies again.
# So would a build without shipped_features.

install_needs() {
    local packages node
    mapfile -t packages < <(options apt "${names[@]}")
    tests/harness/install.sh --for "$(cell needs "${names[@]}")" "${packages[@]}"
    if selects build; then
        tests/harness/reference/fetch.sh fixtures > /dev/null || { [ $? = 3 ] && left_out=$fixture_tests; } || exit 1
    fi
    selects 'cluster|machines|qemu' || has_option fetch:nodejs "${names[@]}" || return 0
    # Debian 12's Node.js is too old.
    if is_at_least 26 "$(version_of node --version)" && npm --version > /dev/null 2>&1; then return; fi
    node=$(tests/harness/reference/fetch.sh nodejs)
    mkdir -p "$target/path"
    ln -sf "$node"/{node,npm,npx} "$target/path/"
    PATH=$target/path:$PATH
}

# The suites have no network, so everything is fetched beforehand.
fetch() {
    local name
    cargo fetch --locked
    for name in kubernetes etcd $(options fetch "${names[@]}"); do
        [[ $name = nodejs || ($name = opensearch && -n ${OPENSEARCH:-}) ]] || tests/harness/reference/fetch.sh "$name"
    done
    selects 'cluster|machines|qemu' || return 0
    for name in etcd-old kubectl-old docker-registry nginx prometheus rsyslog traefik; do tests/harness/reference/fetch.sh $name; done
    tests/fixtures/clients/install.sh
    deploy/kubectl/fetch.sh "$(dpkg --print-architecture)"
    ! selects machines || tests/system/machines/base.sh "${KEELSON_MACHINES:-/var/lib/keelson/machines}/base"
}

# collect FROM TO PROGRAM...: a suite sees only the programs that were built for it, and no later build changes them.
collect() { rm -rf "$2" && mkdir "$2" && (cd "$1" && ln -t "$2" "${@:3}"); }

# Builds what the clusters need. The programs are arranged as in the package, with one executable under several names.
build() {
    local programs
    mapfile -t programs < <(options bin "${plain[@]}")
    programs+=("${shipped_packages[@]}")
    if [ ${#plain[@]} != 0 ]; then
        # With any test among the targets, the libraries get the same features as in the other builds.
        cargo build --workspace "${shipped_features[@]}" --locked --test=tidy ${KEELSON_SCENARIOS:+--test=scenarios} "${programs[@]/#/--bin=}" &&
            collect "$target/debug" "$KEELSON_BIN" "${programs[@]}" && link_shared_programs "$KEELSON_BIN" || return
    fi
    [ -z "$KEELSON_SCENARIOS" ] ||
        cargo nextest list --workspace "${shipped_features[@]}" --locked --test=scenarios --list-type binaries-only --message-format json > "$KEELSON_SCENARIOS"
}

# in_idle_time COMMAND...: gives a compiler the processor time that the tests leave unused. Test hosts have their own
# cgroups, which `nice` does not weigh against, so it runs in a session with a low weight too.
in_idle_time() {
    setsid --wait nice -n 19 bash -c '{ echo 19 > /proc/self/autogroup; } 2> /dev/null; exec "$@"' - "$@"
}

# Builds the crates' test programs, which no cluster needs.
build_tests() {
    in_idle_time cargo test --workspace "${shipped_features[@]}" --frozen --no-run "${test_programs[@]}" || return
    # Unwritten compiler output would delay the stores' own syncs.
    sync
}

# Programs in KEELSON_OPTIMIZED_BIN are used as they are. Without it, KEELSON_RELEASE_BUILD selects a release build of this tree.
build_long() {
    local name programs=() built=${KEELSON_OPTIMIZED_BIN:-}
    if [[ -z $built && -n ${KEELSON_RELEASE_BUILD:-} ]]; then
        built=$target/release
        build_release "$built" --package keelson-bench || return
    fi
    for name in $(options bin "${long[@]}"); do
        [[ -n $built && -e $built/$name ]] || programs+=("$name")
    done
    [ -n "$built" ] || programs+=("${shipped_packages[@]}")
    rm -rf "$optimized" && mkdir "$optimized" || return
    if [ ${#programs[@]} != 0 ]; then
        cargo build --workspace "${shipped_features[@]}" --locked --profile long "${programs[@]/#/--bin=}" &&
            collect "$target/long" "$optimized" "${programs[@]}" || return
    fi
    if [ -n "$built" ]; then
        find "$built/" -maxdepth 1 ! -type d -executable -exec cp -a -t "$optimized" {} +
    else
        link_shared_programs "$optimized"
    fi
}

# Sets the directories previous, older and previous_minor for the suites' commands.
# shellcheck disable=SC2034
build_earlier() {
    ! has_option earlier:previous "${names[@]}" || previous=${KEELSON_PREVIOUS_BIN:-$(deploy/release/build-earlier.sh "$last_release")} || return
    ! has_option earlier:older "${names[@]}" || older=${KEELSON_OLDER_BIN:-$(deploy/release/build-earlier.sh "$older_release")} || return
    ! has_option earlier:previous_minor "${names[@]}" || previous_minor=$(deploy/release/build-earlier.sh "$previous_minor_release")
}

# step NAME COMMAND...: a stage that no suite can do without. Its time is recorded when it served all of CI.
step() {
    stage "$@"
    [ "$stage_result" = passed ] || exit 1
    [[ -n $mode ]] || ! is_recorded "$1" || record "$1" passed "$stage_seconds"
}

prepare_tests() { [ ${#test_programs[@]} = 0 ] || step test-build build_tests; }

# Does everything but prepare_tests, for which it sets test_programs.
prepare() {
    local name fetching plain=() long=()
    for name in "${names[@]}"; do
        ! has_option no-programs "$name" || continue
        case $(cell needs "$name") in
            *optimized*) long+=("$name") ;;
            *build* | *cluster* | *machines* | *qemu*) plain+=("$name") ;;
        esac
    done
    mapfile -t test_programs < <(options test "${names[@]}")
    export KEELSON_SCENARIOS=
    [[ " ${test_programs[*]} " != *' --test=scenarios '* ]] || KEELSON_SCENARIOS=$logs/scenarios.json
    fetch > "$logs/fetch.log" 2>&1 &
    fetching=$!
    step build build
    [ ${#long[@]} = 0 ] || step optimized-build build_long
    [ -z "$(options earlier "${names[@]}")" ] || step earlier-build build_earlier
    wait $fetching || { cat "$logs/fetch.log"; exit 1; }
    mkdir -p "$target/path"
    ln -sf "$(tests/harness/reference/fetch.sh kubernetes)/kubectl" "$target/path/"
    PATH=$target/path:$PATH
    # Unwritten compiler output would delay the stores' own syncs.
    sync
}
