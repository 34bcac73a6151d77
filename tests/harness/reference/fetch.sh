#!/usr/bin/env bash
# Unpacks reference programs beside the tree, without installing them:
#   fetch.sh etcd         etcd and etcdctl 3.5.30                      -> target/reference/etcd/usr/bin
#   fetch.sh kubectl      kubectl 1.32 or newer from the next suite    -> target/reference/kubectl/usr/bin
#   fetch.sh kubectl-old  kubectl 1.20 of Debian 12                    -> target/reference/kubectl-old/usr/bin
#   fetch.sh containerd   containerd 2 from a newer suite              -> target/reference/containerd/usr/bin
#   fetch.sh pebble       the ACME test CA from a newer suite          -> target/reference/pebble/usr/bin
#   fetch.sh etcd-old     etcd 3.4 of Debian 12                        -> target/reference/etcd-old/usr/bin
#   fetch.sh docker-registry  the registry of Debian 12                -> target/reference/docker-registry/usr/bin
#   fetch.sh prometheus   Prometheus of Debian 13                      -> target/reference/prometheus/usr/bin
#   fetch.sh rsyslog      rsyslog of Debian 12                         -> target/reference/rsyslog/usr/sbin
#   fetch.sh nginx        nginx of Debian 12                           -> target/reference/nginx/usr/sbin
#   fetch.sh kubernetes   Kubernetes and Helm from conda-forge         -> target/reference/kubernetes/bin
#   fetch.sh opensearch   OpenSearch from conda-forge, by micromamba   -> target/reference/opensearch/bin
#   fetch.sh traefik      Traefik from conda-forge                     -> target/reference/traefik/bin
#   fetch.sh kind         kind from conda-forge                        -> target/reference/kind/bin
#   fetch.sh seaweedfs    SeaweedFS from conda-forge                   -> target/reference/seaweedfs/bin
#   fetch.sh coredns      CoreDNS from conda-forge                     -> target/reference/coredns/bin
#   fetch.sh prometheus-full  Prometheus with every discovery, from conda-forge -> target/reference/prometheus-full/bin
#   fetch.sh postgresql   PostgreSQL of Debian 12                      -> target/reference/postgresql/usr/lib/postgresql/15/bin
#   fetch.sh programs     Ansible, Patroni and Dask's operator, by pip -> target/reference/programs/bin
#   fetch.sh spark        Spark with the client fabric8, by pip        -> target/reference/spark/bin
#   fetch.sh age          age of Debian 12                             -> target/reference/age/usr/bin
#   fetch.sh mdbook       mdBook from conda-forge                      -> target/reference/mdbook/bin
#   fetch.sh actionlint   actionlint from conda-forge                  -> target/reference/actionlint/bin
#   fetch.sh cargo-deny   cargo-deny from conda-forge                  -> target/reference/cargo-deny/bin
#   fetch.sh nodejs       Node.js 26 and npm from conda-forge          -> target/reference/nodejs/bin
#   fetch.sh shellcheck   ShellCheck of Debian 12                      -> target/reference/shellcheck/usr/bin
#   fetch.sh gateway-api  the Gateway API's standard CRDs              -> target/reference/gateway-api
#   fetch.sh fixtures     upstream's serialization fixtures            -> target/reference/fixtures
# Prints the directory of the programs or files.
set -euo pipefail
name=${1:?usage: fetch.sh NAME, which the head of this script lists}
root=$(cd "$(dirname "$(realpath "$0")")/../../.." && pwd)
out=$(realpath -m "${CARGO_TARGET_DIR:-$root/target}/reference")
programs=usr/bin
. "$root/deploy/lib/download.sh"

# The makers' build, or else Debian's of the same version, which its archive keeps only until the next one arrives.
fetch_etcd() {
    local release=etcd-v3.5.30-linux-amd64 pool=debian:pool/main/e/etcd
    [[ ! -x $out/etcd/usr/bin/etcd || $("$out/etcd/usr/bin/etcd" --version) != *' 3.5.30'* ]] || return 0
    work=$(mktemp -d "$out/etcd.XXXXXX")
    trap 'rm -rf "$work"' EXIT
    mkdir -p "$work/etcd/usr/bin"
    if download_pinned a495115162845640be08c6cda069ff961260dbced53207c5a83b1b006ff2ea8e \
        github.com/etcd-io/etcd/releases/download/v3.5.30/$release.tar.gz "$work/release"; then
        tar -xzf "$work/release" -C "$work/etcd/usr/bin" --no-same-owner --strip-components=1 $release/etcd{,ctl,utl}
    else
        download_pinned 11a4f7e350c5020b83edff5160a6063d4e56ac9cd014d21ce8916378bf96de79 $pool/etcd-server_3.5.30-2_amd64.deb "$work/server"
        download_pinned 1e66ad2aba4cba6842a1ac35d5c525e750102b8fb42748225bcb2e34d6595931 $pool/etcd-client_3.5.30-2_amd64.deb "$work/client"
        for deb in server client; do dpkg -x "$work/$deb" "$work/etcd"; done
    fi
    rm -rf "$out/etcd"
    mv "$work/etcd" "$out/"
}

# PySpark's source archive has Spark's scripts and libraries. Its Python package is not needed.
fetch_spark() {
    local pins=$root/tests/harness/reference/spark.lock
    ! cmp -s "$pins" "$out/spark/spark.lock" || return 0
    mkdir -p "$out"
    work=$(mktemp -d "$out/spark.XXXXXX")
    trap 'rm -rf "$work"' EXIT
    python3 -m venv "$work/venv"
    "$work/venv/bin/pip" download --quiet --disable-pip-version-check --no-cache-dir --use-pep517 --no-deps \
        --requirement "$pins" --dest "$work"
    mkdir "$work/spark"
    tar -xzf "$work"/pyspark-*.tar.gz -C "$work/spark" --no-same-owner --strip-components=2 --wildcards '*/deps/'{bin,jars}
    cp "$pins" "$work/spark/"
    rm -rf "$out/spark"
    mv "$work/spark" "$out/"
}

case $name in
    spark)
        fetch_spark >&2
        printf '%s\n' "$out/$name/bin"
        exit
        ;;
    gateway-api | fixtures) exec "$root/tests/harness/reference/spec.sh" "$name" "$out/$name" ;;
    kubernetes) exec "$root/tests/harness/reference/conda.sh" "$out/kubernetes" ;;
    opensearch)
        [ -d "$out/$name" ] || micromamba create --quiet --yes --prefix "$out/$name" --channel conda-forge opensearch >&2
        printf '%s\n' "$out/$name/bin"
        exit
        ;;
    programs)
        pins=$root/tests/scenarios/programs/requirements.lock
        if ! cmp -s "$pins" "$out/$name/requirements.lock"; then
            python3 -m venv --clear "$out/$name" >&2
            "$out/$name/bin/pip" install --quiet --disable-pip-version-check --no-compile --requirement "$pins" >&2
            cp "$pins" "$out/$name/"
        fi
        printf '%s\n' "$out/$name/bin"
        exit
        ;;
    traefik | kind | seaweedfs | coredns | mdbook | actionlint | cargo-deny | prometheus-full | nodejs)
        exec "$root/tests/harness/reference/conda.sh" "$out/$name" "$root/tests/harness/reference/$name.sha256"
        ;;
    etcd) ;;
    containerd | pebble) suite=sid packages=$name ;;
    kubectl) suite=trixie packages=kubectl ;;
    kubectl-old) suite=bookworm packages=kubernetes-client ;;
    postgresql) suite=bookworm packages="postgresql-15 postgresql-client-15" programs=usr/lib/postgresql/15/bin ;;
    etcd-old) suite=bookworm packages="etcd-server etcd-client" ;;
    prometheus) suite=trixie packages="prometheus promtool" ;;
    rsyslog) suite=bookworm packages="rsyslog rsyslog-openssl libestr0 libfastjson4" ;;
    age | docker-registry | nginx | shellcheck) suite=bookworm packages=$name ;;
    *) echo "unknown reference $name" >&2; exit 2 ;;
esac
mkdir -p "$out"
exec 9> "$out/apt.lock"
flock 9
if [ "$name" = etcd ]; then
    fetch_etcd
elif [ ! -e "$out/$name/.done" ]; then
    apt=$out/apt-$suite
    mkdir -p "$apt"/{lists/partial,cache/archives/partial} "$out/$name"
    mirror=$(debian_mirror)
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $suite main" > "$apt/sources.list"
    touch "$apt/status"
    options=(-o Dir::Etc::sourcelist="$apt/sources.list" -o Dir::Etc::sourceparts=- -o Dir::State::lists="$apt/lists"
        -o Dir::Cache="$apt/cache" -o Dir::State::status="$apt/status" -o APT::Sandbox::User=root)
    apt-get -qq "${options[@]}" update >&2
    (cd "$apt" && apt-get -qq "${options[@]}" download $packages >&2)
    for deb in "$apt"/*.deb; do dpkg -x "$deb" "$out/$name"; rm "$deb"; done
    touch "$out/$name/.done"
fi
printf '%s\n' "$out/$name/$programs"
