#!/usr/bin/env bash
# Records what a release's kubeadm stores, from a throwaway cluster. Unit tests open the result with today's code.
#   KEELSON_BIN=RELEASE_BINARIES tests/cluster.sh --addons ingress deploy/kubeadm/released/record.sh VERSION
set -euo pipefail
out=$(dirname "$0")/${1:?usage: record.sh VERSION}
mkdir -p "$out"
"$KEELSON_BIN/kubeadm" backup --state-dir "$KEELSON_DIR" "$KEELSON_DIR/recorded.tar"
gzip -9 < "$KEELSON_DIR/recorded.tar" > "$out/backup.tar.gz"
cat "$KEELSON_DIR/keelson-node.json" > "$out/keelson-node.json"
for name in keelson-addons keelson-encryption; do
    kubectl get configmap -n kube-system "$name" -o json > "$out/$name.json"
done
