#!/usr/bin/env bash
# Creates an identity for Prometheus in kubectl's current cluster, and writes a configuration and credentials to DIR.
#   deploy/monitoring/setup.sh DIR
# An existing DIR/prometheus.yml or DIR/alerts.yml is kept.
set -euo pipefail
out=${1:?usage: setup.sh DIR}
here=$(dirname "$0")
secret=(--namespace=kube-system secret/keelson-prometheus)

kubectl apply -f "$here/rbac.yaml"
kubectl wait "${secret[@]}" --for='jsonpath={.data.token}' --timeout=60s
umask 077
mkdir -p "$out"
kubectl get "${secret[@]}" -o 'jsonpath={.data.token}' | base64 -d > "$out/token"
kubectl get "${secret[@]}" -o 'jsonpath={.data.ca\.crt}' | base64 -d > "$out/ca.crt"
server=$(kubectl config view --minify -o 'jsonpath={.clusters[0].cluster.server}')
cat > "$out/kubeconfig" << END
apiVersion: v1
kind: Config
current-context: prometheus
contexts: [{name: prometheus, context: {cluster: keelson, user: prometheus}}]
clusters: [{name: keelson, cluster: {server: "$server", certificate-authority: ca.crt}}]
users: [{name: prometheus, user: {tokenFile: token}}]
END
[ -e "$out/prometheus.yml" ] || cp "$here/prometheus.yml" "$out/"
[ -e "$out/alerts.yml" ] || cp "$here/alerts.yml" "$out/"
