#!/usr/bin/env bash
# Runs the commands of the README's "Try it" and of the tutorial as they are written, on an isolated test host, where the
# programs of KEELSON_BIN (default target/debug) stand for an installed package. manifests.sh runs on the same cluster.
# The README's "Install it" is run by tests/system/machines/first-steps.sh.
set -euo pipefail
repo=$(cd "$(dirname "$(realpath "$0")")/../.." && pwd)

if [ "${1:-}" != --inside ]; then
    # The test host has no network, so up.sh finds the download done.
    kubectl=$("$repo/deploy/kubectl/fetch.sh" "$(dpkg --print-architecture)")
    mkdir -p /var/lib/keelson
    scratch=$(mktemp -d /var/lib/keelson/manual.XXXX)
    trap 'rm -rf --one-file-system "$scratch"' EXIT
    KEELSON_BIN=${KEELSON_BIN:-${CARGO_TARGET_DIR:-$repo/target}/debug} "$repo/tests/harness/reference/mix.sh" "$scratch/programs"
    mkdir -p "$scratch"/{target,home,path}
    ln -s "${kubectl%/*/*}" "$scratch/target/kubectl"
    ln -s ../programs/kube-store "$scratch/path/"
    ln -s "$repo/deploy" "$scratch/home/"
    timeout 1800 "$repo/tests/harness/isolated.sh" env -i HOME=/var/lib/keelson/home TMPDIR=/var/lib/keelson/home \
        CARGO_TARGET_DIR=/var/lib/keelson/target PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/var/lib/keelson/path \
        "$repo/tests/system/manual.sh" --inside "$scratch"
    exit
fi

. "$repo/tests/system/machines/assert.sh"
. "$repo/tests/system/machines/manual.sh"
mount --make-rprivate /
mount --bind "$2" /var/lib/keelson
mount -t tmpfs tmpfs /usr/local/bin
mount --make-rshared /
cd
readme=$repo/README.md tutorial=$repo/docs/start/tutorial.md cluster=/var/lib/keelson/local poll=1

show_failure() {
    local code=$?
    [ $code != 0 ] || return 0
    cat output manifests.log
    kubectl get nodes,pods,hpa,ingress -o wide --request-timeout 10s
    kubectl events --request-timeout 10s | tail -n 30
    tail -n 5 $cluster/log/*.log $cluster/nodes/*/log/*.log | cut -c 1-300
    exit $code
} >&2
trap 'show_failure || true' EXIT

# step PATTERN: a section of the tutorial. Its output is in the file `output`.
step() {
    say "tutorial: $1"
    follow "$tutorial" "^## $1" > output
    commands "$tutorial" "^## $1" >> followed
}

"$repo/deploy/images/build.sh" images
own_image images/web.tar app:1 > app.tar
# The last block removes the cluster, so it runs after the tutorial. tests/run.sh is what runs this script.
try_it=$(commands "$readme" '^## Try it' | grep -v '^tests/run.sh ')
equals deploy/down.sh tail -n 1 <<< "$try_it"
eval "${try_it%deploy/down.sh}" > output
until_true 180 "the imported image runs" equals Running kubectl get pod app -o jsonpath='{.status.phase}'
dashboard_signs_in output
kubectl delete --wait=false deployment/web pod/app > /dev/null

step 1
equals 3 grep -c ' Ready ' output
KEELSON_DIR=$cluster "$repo/tests/system/manifests.sh" > manifests.log 2>&1 &
manifests=$!
step 2
equals 3 grep -c '^.image. Imported keelson.local/web:1 on ' output
step 3
step 4
shows '<li>Hello</li>' cat output
step 5
# The load goes on writing to that file. Whether a request fails depends on how fast the nodes follow, so only
# machines/guestbook.sh asserts that none does.
mv output load.log
step 6
shows 'successfully rolled out' cat output
step 7
shows '<li>Hello</li>' cat output
step 8
shows '<h1>Visitors' cat output
step 'Clean up'
equals "$(commands "$tutorial" .)" cat followed
wait $manifests
cat manifests.log

eval "$(tail -n 1 <<< "$try_it")"
equals '' ls -A /usr/local/bin
test ! -e $cluster
say "the README and the tutorial: passed"
