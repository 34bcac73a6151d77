#!/bin/bash
# Records the files that a released kube-store writes, for tests/upgrade.rs. Needs root, and etcdctl in PATH.
# Usage: record.sh /path/to/kube-store > VERSION.tar.gz
set -euo pipefail
[ -n "${ISOLATED:-}" ] || ISOLATED=1 exec unshare --net "$0" "$@"
ip link set lo up
store=$(realpath "$1")
dir=$(mktemp -d)
trap 'rm -r "$dir"' EXIT
cd "$dir"

start() {
    "$store" --data-dir "$1" &
    etcdctl --command-timeout 60s endpoint health
    "$store" compression on
}

stop() {
    kill "-$1" $!
    wait || true
}

{
    # Restoring gives the directory a local snapshot.
    start seed
    etcdctl put in-snapshot one
    etcdctl snapshot save seed.db
    stop TERM
    "$store" restore seed.db --data-dir data
    # A clean stop flushes these to the storage engine.
    start data
    etcdctl put deleted two
    etcdctl del deleted
    etcdctl compact 3
    etcdctl put leased three --lease "$(etcdctl lease grant 1000000 | cut -d' ' -f2)"
    etcdctl role add reader
    etcdctl role grant-permission reader read leased
    etcdctl user add app --no-password
    etcdctl user grant-role app reader
    etcdctl put /compressed/in-state "$(printf %04096d 0)"
    stop TERM
    # The last writes are in the log only.
    start data
    etcdctl snapshot save saved.db
    etcdctl put /compressed/in-log "$(printf %04096d 0)"
    printf '\nput in-log four\n\n\n' | etcdctl txn
    stop KILL
} >&2
tar --sparse --numeric-owner -cz data saved.db
