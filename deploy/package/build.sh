#!/usr/bin/env bash
# Builds a Debian package, an RPM and a tarball with an offline installer.
#   deploy/package/build.sh [OPTION...]
#     --arch amd64|arm64     target architecture (default: this machine's)
#     --bin-dir DIR          package these binaries instead of building a release
#     --out DIR              output directory (default: target/packages)
#     --format FORMAT        deb, rpm, tar or all (default: all, which needs dpkg-deb for the .deb and rpmbuild for the RPM)
#     --portable             fail, instead of warning, if the programs need a glibc newer than RHEL 9's
#     --pgo                  optimize the API server and the store with a profile; needs root (see docs/internals/release.md)
#     --key KEY              include the repository's public key, from GnuPG's keyring
#     --no-compress          faster, for tests
#     --no-kubectl           leave out kubectl, which is otherwise downloaded once
# The packages include the crates' licence texts and an SBOM if cargo and jq are installed.
set -euo pipefail
umask 022
here=$(cd "$(dirname "$0")" && pwd)
repo=$(cd "$here/../.." && pwd)
target=$(realpath -m "${CARGO_TARGET_DIR:-$repo/target}")
export CARGO_TARGET_DIR=$target
. "$repo/deploy/lib/build.sh"
. "$repo/deploy/lib/pgo.sh"
. "$repo/deploy/lib/needs.sh"
. "$repo/deploy/lib/host.sh"
. "$repo/deploy/lib/download.sh"
work=''
use_sudo_users_rust
trap 'rm -rf "$work"; return_files' EXIT

host=$(host_arch)
arch=$host bin='' out=$target/packages format=all compression=xz tar_suffix=.gz kubectl=yes kubectl_version='' portable=no pgo=no key=''
glibc_floor=2.34
while [ $# -gt 0 ]; do
    case $1 in
        --*=*) set -- "${1%%=*}" "${1#*=}" "${@:2}"; continue ;;
        --arch) arch=${2:?--arch needs a value}; shift ;;
        --bin-dir) bin=${2:?--bin-dir needs a directory}; shift ;;
        --out) out=${2:?--out needs a directory}; shift ;;
        --format) format=${2:?--format needs a value}; shift ;;
        --no-compress) compression=none tar_suffix='' ;;
        --portable) portable=yes ;;
        --pgo) pgo=yes ;;
        --key) key=${2:?--key needs a fingerprint}; shift ;;
        --no-kubectl) kubectl=no ;;
        -h | --help) sed -n '2,13s/^# //p' "$0"; exit 0 ;;
        *) fail "unknown option $1 (see --help)" ;;
    esac
    shift
done
case $format in deb | rpm | tar | all) ;; *) fail "unknown format $format" ;; esac
[ $pgo = no ] || [ "$bin$arch" = "$host" ] || fail "--pgo compiles and runs the programs, so it excludes --bin-dir and another --arch"
case $arch in
    amd64) cpu=x86_64 elf=62 ;;
    arm64) cpu=aarch64 elf=183 ;;
    *) fail "unknown architecture $arch: use amd64 or arm64" ;;
esac
tools='' emulator=()
version=$(sed -n 's/^version = "\(.*\)"/\1/p' "$repo/Cargo.toml")
programs=(kubeadm kubelet kube-proxy keelson-network cluster-dns kube-store kube-apiserver kube-scheduler
    kube-controller-manager keelson-supervisor)
for name in $(addon_programs); do
    [[ " ${programs[*]} " != *" $name "* ]] || continue
    if [ -z "$bin" ] || [ -e "$bin/$name" ]; then programs+=("$name"); else echo "warning: packaging without $name" >&2; fi
done

[ "$format" != rpm ] || need rpmbuild rpm
[ "$format" != deb ] || need dpkg-deb dpkg
if [ "$arch" = "$host" ]; then
    gcc_links_statically || fail "gcc cannot link a static program: install build-essential, or gcc and glibc-static"
else
    tools=$cpu-linux-gnu-
    need "${tools}gcc" "crossbuild-essential-$arch"
    # The manual pages come from the binaries themselves.
    need "qemu-$cpu" qemu-user
    emulator=("qemu-$cpu" -L "/usr/${tools%-}")
fi

compile() {
    local triple=$cpu-unknown-linux-gnu options=()
    need_rust
    has_package libprotobuf-dev ||
        fail "protoc or its descriptor.proto is missing: install protobuf-compiler and libprotobuf-dev, or protobuf-devel"
    if [ $pgo = yes ]; then
        bin=$target/optimized
        build_optimized "$bin"
        return
    fi
    bin=$target/release
    if [ "$arch" != "$host" ]; then
        [ -d "$(rustc --print target-libdir --target "$triple")" ] || fail "run 'rustup target add $triple' first"
        options=(--target "$triple" --config "target.$triple.linker=\"${tools}gcc\"")
        bin=$target/$triple/release
    fi
    build_release "$bin" "${options[@]}"
}

run() { "${emulator[@]}" "$lib/bin/$1" "${@:2}"; }

stage_programs() {
    local name
    mkdir -p "$lib/bin" "$root/usr/bin"
    for name in "${programs[@]}"; do
        [ -x "$bin/$name" ] || fail "$bin/$name is missing"
        [ "$(od -An -j18 -N1 -tu1 "$bin/$name")" -eq $elf ] || fail "$bin/$name is not an $arch program"
        if [ "$bin/$name" -ef "$bin/keelson-multicall" ]; then
            [ -e "$lib/bin/keelson-multicall" ] || "${tools}strip" -o "$lib/bin/keelson-multicall" "$bin/$name"
            ln -s keelson-multicall "$lib/bin/$name"
        else
            "${tools}strip" -o "$lib/bin/$name" "$bin/$name"
        fi
    done
    for name in kubeadm kubelet kube-store keelson-ingress; do ln -s "../lib/keelson/bin/$name" "$root/usr/bin/"; done
    CC=${tools}gcc ARCH=$arch "$repo/deploy/images/build.sh" "$lib" pause
    install -D -m 644 "$here/sysctl.conf" "$root/usr/lib/sysctl.d/60-keelson.conf"
    install -D -m 644 "$here/modules.conf" "$root/usr/lib/modules-load.d/keelson.conf"
    install -D -m 644 "$here/networkmanager.conf" "$root/usr/lib/NetworkManager/conf.d/60-keelson.conf"
    install -m 644 "$here/keelson.cil" "$lib/"
    [ -z "$key" ] || stage_key
}

# The record has the fingerprint, and the time at which the key was last extended or changed.
stage_key() {
    local dir=$lib/repository export=(gpg --batch --export-options export-minimal --export)
    mkdir "$dir"
    "${export[@]}" -- "$key" > "$dir/keelson.gpg"
    [ -s "$dir/keelson.gpg" ] || fail "GnuPG has no key $key"
    "${export[@]}" --armor -- "$key" > "$dir/keelson.asc"
    gpg --batch --with-colons --with-sig-list --show-keys "$dir/keelson.gpg" |
        awk -F: '$1 == "fpr" && !id { id = $10 } $1 == "sig" && $6 > time { time = $6 } END { print id, time + 0 }' > "$dir/record"
}

check_glibc() {
    local problem
    glibc=$(find "$lib/bin" -type f -exec "${tools}objdump" -p {} + | sed -n 's/.* GLIBC_\([0-9.]*\)$/\1/p' | sort -V | tail -n 1)
    ! printf '%s\n' "$glibc" $glibc_floor | sort -V -C || return 0
    problem="the programs need glibc $glibc, but RHEL 9 has $glibc_floor: build them on Debian 12"
    [ $portable = no ] || fail "$problem"
    echo "warning: $problem" >&2
}

# A build without network access still succeeds, as the other programs do not need kubectl.
stage_kubectl() {
    local program
    program=$("$repo/deploy/kubectl/fetch.sh" "$arch") || { echo "warning: packaging without kubectl" >&2; return 0; }
    install -m 755 "$program" "$lib/bin/kubectl"
    kubectl_version=$(grep -F "$(basename "${program%/*}")" "$repo/deploy/kubectl/pins" | cut -d' ' -f2)
    install -m 755 "$repo/deploy/kubectl/link.sh" "$lib/link-kubectl"
}

# stage_manual DIR: the manual, with the files that its pages tell users to read or copy.
stage_manual() {
    local linked=(CHANGELOG.md SECURITY.md deploy/{addons,examples,hardened,monitoring}
        deploy/node-image/files/{kind/keelson-defaults.yaml,etc/keelson-node/kubeadm.yaml} apiserver/admission/src/settings/example.yaml)
    local packaged
    packaged=$(IFS='|' && echo "${linked[*]}")
    mkdir -p "$1"
    (cd "$repo/docs" && find . \( -name '*.md' -o -name '*.png' -o -name '*.svg' \) -exec cp --parents --no-preserve=mode -t "$1" {} +)
    (cd "$repo" && cp -r --parents --no-preserve=mode -t "$1" "${linked[@]}")
    chmod 755 "$1/deploy/monitoring/setup.sh"
    # The pages are one level higher here than in the repository.
    find "$1" -name '*.md' -exec sed -Ei "s#\]\(((\.\./)*)\.\./($packaged)#](\1\3#g; s#\]\(docs/#](#g" {} +
    # A link that still leaves the directory has no target in the package, so it becomes text that names the file.
    sed -zEi 's|\[([^][]*)\]\(\.\./([^)#]*)[^)]*\)|\1 (\2 in the repository)|g' "$1"/*.md
    sed -zEi 's|\[([^][]*)\]\(\.\./\.\./([^)#]*)[^)]*\)|\1 (\2 in the repository)|g' "$1"/*/*.md
}

stage_documentation() {
    local share=$root/usr/share name
    mkdir -p "$share"/{man/man1,man/man8,bash-completion/completions,zsh/vendor-completions,fish/vendor_completions.d}
    run kubeadm man-pages "$share/man/man1"
    for name in "${programs[@]:1}"; do
        {
            printf '.TH %s 8 "" "Keelson %s"\n.SH NAME\n%s \\- Keelson component\n.SH DESCRIPTION\n.nf\n' "${name^^}" "$version" "$name"
            run "$name" --help | sed 's/\\/\\e/g; s/-/\\-/g; s/^/\\\&/'
        } > "$share/man/man8/$name.8"
    done
    gzip -9n "$share"/man/man?/*
    run kubeadm completion bash > "$share/bash-completion/completions/kubeadm"
    run kubeadm completion zsh > "$share/zsh/vendor-completions/_kubeadm"
    run kubeadm completion fish > "$share/fish/vendor_completions.d/kubeadm.fish"
    stage_manual "$share/doc/keelson"
    install -D -m 644 -t "$share/doc/keelson/systemd" "$repo"/deploy/systemd/*.service
    install -m 644 "$repo/LICENSE" "$share/doc/keelson/copyright"
    install -m 644 "$repo/addons/dashboard/web/vendor/licenses.txt" "$share/doc/keelson/dashboard-licenses.txt"
}

# Packaging programs that were built elsewhere needs no Rust toolchain. deploy/release.sh insists on these files.
stage_notices() {
    local doc=$root/usr/share/doc/keelson
    if "$here/crates.sh" "$cpu-unknown-linux-gnu" > "$work/crates.json" &&
        "$here/licenses.sh" "$work/crates.json" > "$work/third-party-licenses.txt" &&
        "$here/sbom.sh" "$work/crates.json" "$version" "$arch" "$kubectl_version" > "$work/sbom.cdx.json"; then
        install -m 644 "$work"/{third-party-licenses.txt,sbom.cdx.json} "$doc/"
    else
        echo "warning: packaging without the crates' licence texts and the SBOM" >&2
    fi
}

build_tarball() {
    local name=keelson-$version-linux-$arch
    mkdir "$work/$name"
    cp -al "$root/usr" "$work/$name/"
    install -m 755 "$here"/{install.sh,postinst,prerm} "$work/$name/"
    (cd "$root" && find usr -type f -print0 | sort -z | xargs -0 sha256sum) > "$work/$name/SHA256SUMS"
    tar --sort=name --owner=0 --group=0 -C "$work" -caf "$out/$name.tar$tar_suffix" "$name"
    echo "$out/$name.tar$tar_suffix"
}

build_deb() {
    local file=$out/keelson_${version}_$arch.deb
    command -v dpkg-deb > /dev/null || { echo "warning: building no .deb: install dpkg" >&2; return 0; }
    install -D -m 755 -t "$root/DEBIAN" "$here"/{postinst,prerm}
    install -m 644 "$here/triggers" "$root/DEBIAN/"
    (cd "$root" && find usr -type f -print0 | sort -z | xargs -0 md5sum) > "$root/DEBIAN/md5sums"
    sed "s/@VERSION@/$version/; s/@ARCH@/$arch/; s/@GLIBC@/$glibc/; s/@SIZE@/$(du -sk "$root/usr" | cut -f1)/" \
        "$here/control" > "$root/DEBIAN/control"
    dpkg-deb --root-owner-group "-Z$compression" --build "$root" "$file" > /dev/null
    echo "$file"
}

build_rpm() {
    local name=keelson-$version-1.$cpu.rpm payload=w6.xzdio
    command -v rpmbuild > /dev/null || { echo "warning: building no RPM: install rpm, or rpm-build" >&2; return 0; }
    [ $compression != none ] || payload=w0.gzdio
    cp "$here"/{postinst,prerm} "$work/"
    rpmbuild -bb --target "$cpu-linux" --dbpath "$work/rpm/db" -D "_topdir $work/rpm" -D "_binary_payload $payload" \
        -D "keelson_version ${version//-/\~}" -D "keelson_glibc $glibc" -D "keelson_work $work" \
        "$here/keelson.spec" > "$work/rpm.log" 2>&1 || fail "rpmbuild failed: $(tail "$work/rpm.log")"
    mv "$work/rpm/RPMS/$cpu"/*.rpm "$out/$name"
    echo "$out/$name"
}

[ -n "$bin" ] || compile
mkdir -p "$out"
work=$(mktemp -d)
root=$work/root lib=$work/root/usr/lib/keelson
stage_programs
check_glibc
[ $kubectl = no ] || stage_kubectl
stage_documentation
stage_notices
case $format in
    all) build_tarball; build_rpm; build_deb ;;
    tar) build_tarball ;;
    *) "build_$format" ;;
esac
