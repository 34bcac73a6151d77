# shellcheck shell=bash
# Downloads from a file's makers, or from the package mirrors that this host is set up with; sourced, not run.
# docs/reference/packages.md describes KEELSON_DOWNLOADS, KEELSON_DEBIAN_MIRROR and KEELSON_CONDA_CHANNEL.

host_arch() { uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/'; }

# Prints the address of Debian's archive in apt's sources. Other vendors use its suites' names too, so its origin
# decides, which apt knows only after an update.
debian_mirror() {
    local url=${KEELSON_DEBIAN_MIRROR:-} list=(apt-get indextargets 'Created-By: Packages' 'Component: main')
    # shellcheck disable=SC2016 # apt expands these fields.
    [ -n "$url" ] || url=$({
        "${list[@]}" --format '$(RELEASE) $(REPO_URI)' 'Origin: Debian'
        "${list[@]}" --format '$(RELEASE) $(REPO_URI)' --no-release-info
    } 2> /dev/null | awk '$1 ~ /^(bookworm|trixie|forky|sid|(old|un)?stable|testing)$/ && !n++ { print $2 }') || true
    # Debian's cloud images keep their mirrors in a file.
    [[ $url != mirror+file:* ]] || url=$(url=${url#*:} && awk '/^[a-z]/ { print $1; exit }' "${url%/}")
    [ -n "$url" ] || { echo "apt has no source for Debian's archive: set KEELSON_DEBIAN_MIRROR" >&2; return 1; }
    echo "${url%/}"
}

# Prints debootstrap's default. An image for others must not name the mirror of the host that built it.
public_debian_mirror() { sed -n 's/^DEF_MIRROR="\(.*\)"$/\1/p' "$(command -v debootstrap)" | grep .; }

# Prints the address of conda-forge, as the host's conda client has it. Without one, conda's library knows the default.
conda_channel() (
    url=${KEELSON_CONDA_CHANNEL:-}
    for client in micromamba mamba conda; do
        [ -n "$url" ] || url=$(CONDA_CHANNELS=conda-forge $client info --json 2> /dev/null |
            sed -n 's|^ *"\([a-z]*://.*\)/noarch",\?$|\1|p' | sed -n 1p) || true
    done
    if [[ $url != *://* ]]; then
        venv=$(mktemp -d)
        trap 'rm -rf "$venv"' EXIT
        python3 -m venv "$venv" >&2 && "$venv/bin/pip" install --quiet --disable-pip-version-check py-rattler==0.30.0 >&2
        url=$("$venv/bin/python" -c 'import rattler, sys; print(rattler.Channel(sys.argv[1]).base_url)' "${url:-conda-forge}") ||
            { echo "conda-forge's address is unknown: set KEELSON_CONDA_CHANNEL" >&2; exit 1; }
    fi
    echo "${url%/}"
)

# download SOURCE FILE: SOURCE is debian:PATH, conda:PATH, or the makers' HOST/PATH. It gives up on a silent server
# within a minute.
download() {
    local url proxy='' maker=${KEELSON_DOWNLOADS:-https://}
    case $1 in
        debian:*)
            url=$(debian_mirror)/${1#*:} || return
            [ -n "${KEELSON_DEBIAN_MIRROR:-}" ] || eval "$(apt-config shell proxy Acquire::http::Proxy)"
            ;;
        conda:*) url=$(conda_channel)/${1#*:} || return ;;
        *) url=${maker%/}/$1 ;;
    esac
    [[ $proxy = *://* ]] || proxy=''
    curl -fsSL --retry 2 --connect-timeout 10 --speed-time 15 --max-filesize 1G ${proxy:+--proxy "$proxy"} -o "$2" "$url" ||
        { echo "cannot download $1" >&2; return 1; }
}

# download_pinned SHA256 SOURCE FILE: fails if the file is unavailable. A wrong checksum ends the script.
download_pinned() {
    download "$2" "$3" || return
    sha256sum --check --status <<< "$1  $3" || { echo "error: $2 does not have the pinned checksum" >&2; exit 1; }
}

# unpack_conda FILE TAR_OPTION...
unpack_conda() { unzip -p "$1" 'pkg-*.tar.zst' | tar --zstd -x "${@:2}"; }
