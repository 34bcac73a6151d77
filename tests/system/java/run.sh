#!/usr/bin/env bash
# Runs check.sh with admin.conf and with a file from `kubeadm kubeconfig user`.
#   tests/cluster.sh tests/system/java/run.sh
set -euo pipefail
"$KEELSON_BIN/kubeadm" kubeconfig user --state-dir "$KEELSON_DIR" --client-name java --org kubeadm:cluster-admins \
    > "$KEELSON_DIR/user.conf"
exec "$(dirname "$(realpath "$0")")/check.sh" "$(kubectl get nodes -o jsonpath='{.items[0].metadata.name}')" \
    "ctr -a ${KEELSON_DIR@Q}/run/containerd/containerd.sock -n k8s.io images import -" "$KUBECONFIG" "$KEELSON_DIR/user.conf"
