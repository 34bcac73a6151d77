#!/usr/bin/env bash
# Tests publish.sh and the install script with empty packages, on an isolated test host. Needs what publish.sh needs, and dnf.
# tests/system/machines/download.sh installs the real packages.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
[ "${1:-}" = --inside ] || exec "$here/../../tests/harness/isolated.sh" "$here/test.sh" --inside
work=$(mktemp -d -p /run)
site=$work/site url=http://127.0.0.1:8080 host=$(dpkg --print-architecture)
export GNUPGHOME=$work/gnupg no_proxy='*'
. "$here/../../tests/system/machines/assert.sh"
. "$here/testing.sh"

publish() { "$here/publish.sh" --site "$site" --url $url --key ours "$@"; }
publishes() { shows 'is ready' publish "$@"; }
contents() { find "$1" -type f -exec sha256sum {} + | sort; }

# run_script FILE [OPTION...]: pipes it into a shell that has $work/lib as /var/lib.
# shellcheck disable=SC2016
run_script() { unshare --mount sh -c 'mount --bind "$0" /var/lib && exec sh -s -- --method tar "$@"' "$work/lib" "${@:2}" < "$1"; }
installer() { run_script "$site/install.sh" "$@"; }

# apt_versions ARCH: what apt offers after an update.
apt_versions() {
    local root=$work/apt-$1
    mkdir -p "$root"/{etc/apt/{apt.conf.d,preferences.d},var/lib/apt/lists/partial,var/cache/apt/archives/partial}
    echo "deb [signed-by=$site/keelson.asc] $url stable main" > "$root/etc/apt/sources.list"
    printf '%s;\n' "Dir \"$root\"" 'Dir::State::status "/dev/null"' "APT::Architecture \"$1\"" "APT::Architectures {\"$1\";}" \
        'APT::Sandbox::User "root"' > "$root/config"
    APT_CONFIG=$root/config apt-get -qq update --error-on=any &&
        APT_CONFIG=$root/config apt-cache madison keelson | cut -d'|' -f2 | xargs
}

dnf_packages() {
    dnf -qy --refresh --installroot "$work/dnf" --releasever 1 --repofrompath keelson,$url --repo keelson --setopt keelson.repo_gpgcheck=1 \
        --setopt "keelson.gpgkey=file://$site/keelson.asc" repoquery --queryformat '%{version}.%{arch}' | sort -V | xargs
}

# envtest_archive INDEX KUBERNETES ARCH: downloads the archive as setup-envtest does, and prints its first line of versions.
envtest_archive() {
    local hash link
    gpgv --keyring "$work/key.gpg" "$site/envtest/$1.yaml"{.asc,} 2> /dev/null || return
    read -r _ _ hash _ link <<< "$(grep -A 2 -xF "    envtest-$2-linux-$3.tar.gz:" "$site/envtest/$1.yaml" | xargs)"
    curl -fsS -o "$work/envtest.tar.gz" "$link" && sha512sum --check --status <<< "$hash  $work/envtest.tar.gz" &&
        tar -xOf "$work/envtest.tar.gz" envtest/VERSION | sed -n 1p
}

adds_releases_and_architectures() {
    for release in 0.9.0 0.10.0; do
        packages $release amd64
        packages $release arm64
    done
    in_days -1 publishes "$work/0.9.0-amd64"
    in_days -1 publishes "$work/0.9.0-arm64"
    cp "$site/INDEX" "$work/old-index"
    contents "$site/releases/0.9.0" > "$work/first"
    shows "installed 0.9.0 $host" installer
    publishes "$work"/0.10.0-{amd64,arm64} "$work/0.9.0-amd64"
    same "a second release leaves the first unchanged" "$work/first" <(contents "$site/releases/0.9.0")
    shows "installed 0.10.0 $host" installer
    shows "installed 0.9.0 $host" installer --version v0.9.0
    fails_with 'no such release' installer --version 0.9
    equals '0.10.0 0.9.0' apt_versions amd64
    equals '0.10.0 0.9.0' apt_versions arm64
    equals '0.9.0.aarch64 0.9.0.x86_64 0.10.0.aarch64 0.10.0.x86_64' dnf_packages
    gpg --dearmor < "$site/keelson.asc" > "$work/key.gpg"
    shows 'Good signature' gpgv --keyring "$work/key.gpg" "$site"/install.sh{.asc,}
}

publishes_envtest_archives_and_node_images() {
    shows keelson-node-0.10.0-linux-arm64.tar.gz cat "$site/releases/0.10.0/arm64/SHA256SUMS"
    omits 'envtest|node' grep ^release "$site/INDEX"
    equals 'keelson 0.10.0' envtest_archive index v1.37.0 amd64
    equals 'keelson 0.9.0' envtest_archive 0.9.0 v1.37.0 arm64
    packages 0.20.0 amd64 v1.38.0
    publishes "$work/0.20.0-amd64"
    equals 'keelson 0.20.0' envtest_archive index v1.38.0 amd64
    equals 'keelson 0.10.0' envtest_archive index v1.37.0 arm64
    with_byte_changed "$work/0.20.0-amd64/keelson-node-0.20.0-linux-amd64.tar.gz" 5 fails_with 'other contents' publish "$work/0.20.0-amd64"

    rm -r "$site/releases/0.20.0"
    echo altered >> "$site/envtest/0.9.0.yaml"
    publishes
    omits '0\.20\.0' grep -r '' "$site/envtest" --include '*.yaml'
    equals 'keelson 0.9.0' envtest_archive 0.9.0 v1.37.0 amd64
}

publisher_refuses_mistakes() {
    contents "$site" > "$work/before"
    fails_with 'its users would refuse' publish --key theirs
    fails_with 'no secret key' publish --key nobody
    fails_with 'has expired' in_days +101 publish
    fails_with 'expires before the indexes' publish --valid-days 101
    fails_with 'http or https address' publish --url "$url/'; id"
    fails_with 'neither empty nor' publish --site "$work/0.9.0-amd64"
    fails_with 'another run' flock "$site.lock" "$here/publish.sh" --site "$site" --url $url --key ours
    with_byte_changed "$work/0.9.0-amd64/keelson-0.9.0-linux-amd64.tar.gz" 5 fails_with 'other contents' publish "$work/0.9.0-amd64"
    with_byte_changed "$site/releases/0.9.0/arm64/keelson_0.9.0_arm64.deb" 300 fails_with 'was altered' publish
    with_byte_changed "$site/releases/0.9.0/arm64/SHA256SUMS" 0 fails_with 'is not signed' publish
    cp -a "$site"/releases/{0.9.0,9.0.0}
    fails_with 'holds another release' publish
    rm -r "$site/releases/9.0.0"
    same "a refused run changes nothing" "$work/before" <(contents "$site")
}

installer_refuses_false_downloads() {
    with_text_changed "$site/INDEX" 0.10.0 fails_with 'no valid signature' installer
    with_byte_changed "$site/releases/0.10.0/$host/keelson-0.10.0-linux-$host.tar.gz" 5 fails_with 'signed checksum' installer
    with_file_replaced "$site/INDEX" "$work/old-index" fails_with 'older than one' installer
    with_file_replaced "$site/INDEX" "$site/dists/stable/InRelease" fails_with 'unknown format' installer
    head -c 2M /dev/zero > "$work/large"
    with_file_replaced "$site/INDEX" "$work/large" fails_with 'too large' installer
    fails_with 'INDEX has expired' in_days +31 installer
    fails_with 'has expired: download this script again' in_days +101 installer
    fails_with 'cannot download' installer --url $url/nowhere
    publishes --site "$work/other" --key theirs "$work/0.9.0-$host"
    with_file_replaced "$site/INDEX" "$work/other/INDEX" fails_with 'no valid signature' installer
    with_file_replaced "$site/INDEX" "$work/other/INDEX" fails_with 'this machine trusts the key' run_script "$work/other/install.sh"
    equals keelson-release ls "$work/lib"
}

truncated_script_runs_nothing() {
    local script=$site/install.sh size bytes
    size=$(stat -c %s "$script")
    # Each line's end, and each of the last bytes before the closing brace. The trace shows every command that runs.
    for bytes in $(grep -b '' "$script" | cut -d: -f1) $(seq $((size - 40)) $((size - 2))); do
        head -c "$bytes" "$script" | sh -xs -- --help 2>&1 || true
    done > "$work/trace"
    equals '' sed -n '/^+/p' "$work/trace"
    shows '+ echo usage' sh -x "$script" --help
}

# The run is killed before each of its renames in turn.
survives_interruptions() {
    local renames=0
    install -D /dev/stdin "$work/bin/mv" << END
#!/bin/sh
echo >> "$work/renames"
[ "\$(wc -l < "$work/renames")" -lt "\$KILL_AT" ] || kill -KILL 0
exec $(command -v mv) "\$@"
END
    packages 0.11.0 "$host"
    cp -a "$site" "$work/saved"
    while : > "$work/renames" && ! KILL_AT=$((++renames)) PATH=$work/bin:$PATH setsid --fork --wait \
        "$here/publish.sh" --site "$site" --url $url --key ours "$work/0.11.0-$host" > /dev/null 2>&1; do
        equals "$renames" wc -l < "$work/renames"
        shows 'installed 0.10.0' installer
        rm -r "$work/apt-$host"
        shows '0.10.0 0.9.0' apt_versions "$host"
        rm -r "${site:?}"/*
        cp -a "$work/saved"/* "$site/"
    done
    say "clients were served after each of $((renames - 1)) interruptions"
    packages 0.12.0 "$host"
    # Between the two renames of the RPM repository's index, the only point at which a client is refused.
    : > "$work/renames"
    KILL_AT=$((renames - 4)) PATH=$work/bin:$PATH fails_with '' setsid --fork --wait \
        "$here/publish.sh" --site "$site" --url $url --key ours "$work/0.12.0-$host"
    fails_with '' gpgv --keyring "$work/key.gpg" "$site"/repodata/repomd.xml{.asc,}
    publishes "$work/0.12.0-$host"
    shows 'installed 0.12.0' installer
    shows 0.12.0 apt_versions "$host"
    shows 0.12.0 dnf_packages
}

# A site that a release wrote takes a later version, and the install script that users kept still installs from it.
continues_released_sites() {
    local archive version
    packages 99.0.0 "$host"
    for archive in "$here"/released/*.tar.gz; do
        version=$(basename "$archive" .tar.gz)
        rm -rf "${site:?}"/* "${work:?}"/{lib/*,apt-*,dnf}
        tar -C "$work" -xf "$archive"
        gpg --batch --quiet --import "$work/throwaway-key.asc"
        cp "$site/install.sh" "$work/kept.sh"
        contents "$site/releases/$version" > "$work/before"
        publishes --key "throwaway-$version" "$work/99.0.0-$host"
        same "the files of $version are unchanged" "$work/before" <(contents "$site/releases/$version")
        shows "installed 99.0.0 $host" run_script "$work/kept.sh"
        shows "installed $version $host" installer --version "$version"
        equals "99.0.0 $version" apt_versions "$host"
        shows "$version.x86_64 99.0.0" dnf_packages
        shows keelson-envtest-99.0.0 cat "$site/envtest/index.yaml"
    done
}

# key_after_install FINGERPRINT TIME: apt's copy of the key, last seen at time 100, after a package with this record.
key_after_install() {
    local root=$work/key-root
    mkdir -p "$root"/{etc/apt/keyrings,var/lib,usr/lib/keelson/repository}
    echo 'OURS 100' > "$root/var/lib/keelson-release"
    echo old > "$root/etc/apt/keyrings/keelson.gpg"
    echo new > "$root/usr/lib/keelson/repository/keelson.gpg"
    echo "$1 $2" > "$root/usr/lib/keelson/repository/record"
    { sed -nE "/^refresh_key/,/^}/ { s#/(etc|usr|var)/(apt|pki|lib)/#$root&#g; p }" "$here/../package/postinst"; echo refresh_key; } | sh -e &&
        cat "$root/etc/apt/keyrings/keelson.gpg"
}

package_refreshes_only_the_trusted_key() {
    equals new key_after_install OURS 101
    equals old key_after_install OURS 99
    equals old key_after_install THEIRS 101
}

mkdir "$site" "$work/lib"
busybox httpd -p 127.0.0.1:8080 -h "$site"
new_key ours
new_key theirs
for step in adds_releases_and_architectures publishes_envtest_archives_and_node_images publisher_refuses_mistakes \
    installer_refuses_false_downloads truncated_script_runs_nothing survives_interruptions continues_released_sites \
    package_refreshes_only_the_trusted_key; do
    say "== $step"
    $step
done
say "the download site: passed"
