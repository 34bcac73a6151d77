#!/usr/bin/env bash
# Records what a release's kubeadm stores, from a throwaway cluster. Unit tests open the result with today's code.
#   KEELSON_BIN=RELEASE_BINARIES tests/cluster.sh --addons ingress deploy/kubeadm/released/record.sh VERSION
set -euo pipefail
out=$(dirname "$0")/${1:?usage: record.sh VERSION}
mkdir -p "$out"
# It comes first, so that the backups hold a file of the operator.
kubectl create namespace shop --dry-run=client -o yaml | install -D -m 600 /dev/stdin "$KEELSON_DIR/cluster-manifests/shop.prune.yaml"
"$KEELSON_BIN/kubeadm" backup --state-dir "$KEELSON_DIR" "$KEELSON_DIR/recorded.tar"
gzip -9 < "$KEELSON_DIR/recorded.tar" > "$out/backup.tar.gz"
cat "$KEELSON_DIR/keelson-node.json" > "$out/keelson-node.json"
for name in keelson-addons keelson-encryption; do
    kubectl get configmap -n kube-system "$name" -o json > "$out/$name.json"
done

recipient=$(sed -n 's/^# public key: //p' "$out/../../testdata/age-key.txt")
"$KEELSON_BIN/kubeadm" backup --state-dir "$KEELSON_DIR" --recipient "$recipient" "$KEELSON_DIR/recorded.tar.gz.age"
cat "$KEELSON_DIR/recorded.tar.gz.age" > "$out/backup.tar.gz.age"

record=secret/keelson-manifests-$(jq -r .node.name "$out/keelson-node.json")
kubectl wait --for=create -n kube-system "$record" --timeout=120s
kubectl get -n kube-system "$record" -o json > "$out/manifests-record.json"
