# shellcheck shell=bash
# Reads profiles.txt for the profiles in KEELSON_PROFILES; sourced, not run.
profiles_dir=$(dirname "$(realpath "${BASH_SOURCE[0]}")")

# profile KEY: prints the key's values. It fails for an unknown profile.
profile() {
    local one
    [ -n "${KEELSON_PROFILES:-}" ] || return 0
    for one in ${KEELSON_PROFILES//,/ }; do
        awk -v section="[$one]" -v key="$1:" '/^\[/ { is_wanted = $0 == section; found += is_wanted }
            is_wanted && $1 == key { print substr($0, length(key) + 2) }
            END { exit !found }' "$profiles_dir/profiles.txt" || { echo "unknown profile $one" >&2; return 1; }
    done
}

# profile_layers LOWERDIR: overlay's option with the profiles' packages, which lie right above the last directory.
profile_layers() {
    local packages layer lowest=${1##*:}
    packages=$(profile packages) || return
    # shellcheck disable=SC2086
    [ -z "$packages" ] || layer=$("$profiles_dir/layer.sh" "$lowest" $packages): || return
    echo "${1%"$lowest"}${layer:-}$lowest"
}

# profile_files ROOT NAME N
profile_files() {
    local one all=${KEELSON_PROFILES:-}
    for one in ${all//,/ }; do
        env -C "$1" name="$2" number="$3" repo="$profiles_dir/../../.." bash -euc "$(KEELSON_PROFILES=$one profile files)"
    done
}
