#!/usr/bin/env bash
# Waits until the cluster can run pods, then prints an administrator's kubeconfig.
#   kubeconfig [URL]     the address at which the client reaches port 6443 (default: https://127.0.0.1:6443)
set -euo pipefail
server=${1:-https://127.0.0.1:6443} limit=120
export KUBECONFIG=/etc/kubernetes/admin.conf
[[ $# -le 1 && $server = https://?* ]] || { echo "usage: kubeconfig [https://HOST:PORT]" >&2; exit 2; }

is_set_up() {
    # The entry point, or a move to a new address, comes before this target.
    systemctl --quiet is-active multi-user.target &&
        [ -z "$(jq -r '.unfinished // empty' /etc/kubernetes/keelson-node.json || echo absent)" ]
}

is_ready() {
    is_set_up && kubectl --request-timeout=5s get --raw /api/v1/namespaces/default/serviceaccounts/default &&
        kubectl wait --for=condition=Ready --timeout=5s "node/$(jq -r .node.name /etc/kubernetes/keelson-node.json)"
}

until is_ready > /dev/null 2>&1; do
    [ $SECONDS -lt $limit ] || { echo "error: the cluster is not ready after $limit s: see 'kubeadm status'" >&2; exit 1; }
    sleep 0.1
done
# The certificate cannot name every address under which the port may be published.
kubectl config view --raw --output json |
    jq --arg server "$server" '.clusters[].cluster += {server: $server, "tls-server-name": "kubernetes"}'
