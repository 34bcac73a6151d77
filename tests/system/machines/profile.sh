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

has_profile() { [[ ,${KEELSON_PROFILES:-}, = *,$1,* ]]; }

# profile_layers LOWERDIR: overlay's option with the profiles' packages, which lie right above the last directory.
profile_layers() {
    local text wanted layer lowest=${1##*:}
    text=$(profile packages) || return
    read -ra wanted <<< "${text//$'\n'/ }"
    [ -z "$text" ] || layer=$("$profiles_dir/layer.sh" "$lowest" "${wanted[@]}"): || return
    echo "${1%"$lowest"}${layer:-}$lowest"
}

# profile_files ROOT NAME N
profile_files() {
    local one all=${KEELSON_PROFILES:-}
    for one in ${all//,/ }; do
        env -C "$1" name="$2" number="$3" work="${work:-}" repo="$profiles_dir/../../.." \
            bash -euc "$(KEELSON_PROFILES=$one profile files)"
    done
}
