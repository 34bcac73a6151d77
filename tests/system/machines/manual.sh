# shellcheck shell=bash
# Runs the manual's commands in tests; sourced, not run.

# commands FILE PATTERN: the shell blocks of the sections whose heading matches. It fails if there are none.
commands() {
    awk -v pattern="$2" '/^```/ { is_shell = $0 == "```sh"; in_block = !in_block; next }
        !in_block && /^#/ { is_wanted = $0 ~ pattern }
        is_shell && is_wanted { print; found = 1 }
        END { exit !found }' "$1"
}

# follow FILE PATTERN: runs them in this shell.
follow() {
    local text
    text=$(commands "$1" "$2")
    say "== ${1##*/}: $2"
    eval "$text"
}

# own_image ARCHIVE NAME: prints an archive of deploy/images/build.sh as 'docker save NAME' would.
own_image() {
    local dir
    dir=$(mktemp -d)
    tar -C "$dir" -xf "$1"
    sed -i "s|keelson.local/[^\"]*|$2|" "$dir/manifest.json"
    tar -C "$dir" -c .
    rm -r "$dir"
}

# dashboard_signs_in OUTPUT: the address in what 'kubeadm dashboard' printed serves the page, and accepts the token.
dashboard_signs_in() {
    local url token pods
    url=$(sed -n 's/^Address: *//p' "$1")
    token=$(grep -x 'ey[A-Za-z0-9_.-]*' "$1")
    pods=(curl --noproxy '*' -ksS --fail --max-time 60 "$url/kubernetes/api/v1/namespaces/default/pods")
    shows '<title>' curl --noproxy '*' -ksS --fail --max-time 60 "$url/"
    shows '"app:1"' "${pods[@]}" --oauth2-bearer "$token"
    fails_with 401 "${pods[@]}"
    say "the dashboard at $url shows the pod to the holder of the token"
}
