#!/usr/bin/env bash
# Fails if the running programs no longer serve a metric or a route that a release served.
#   tests/cluster.sh --addons all tests/tidy/served.sh [--record]
# --record prints what they serve instead, for served/VERSION.txt. Keep the lines that two recordings share.
set -euo pipefail
here=$(dirname "$(realpath "$0")") poll=5
# shellcheck source=tests/system/machines/assert.sh
. "$here/../system/machines/assert.sh"
export LC_ALL=C
: "${KEELSON_DIR:?run this through tests/cluster.sh}"

get() { curl --noproxy '*' --insecure --silent --fail --max-time 10 --oauth2-bearer "$token" "$1"; }

routes_of() {
    printf '%s\n' /health /healthz /livez /readyz
    awk -v program="$1" '$1 == "route" && ($2 == program || $2 == "lib") { print $3 }' "$here"/releases/*.txt
}

served() {
    local program url route
    while read -r program url; do
        for route in $(routes_of "$program" | sort -u); do
            get "$url$route" > "$KEELSON_DIR/answer" || continue
            echo "route $program $route"
            sed -n "s/^# TYPE /metric $program /p" "$KEELSON_DIR/answer"
        done
    done << END | sort -u
cloud-controller-manager https://127.0.0.1:10258
cluster-dns http://$node:9153
keelson-ingress http://$node:10254
keelson-local-storage http://$node:10263
keelson-logs http://$node:10264
keelson-metrics https://127.0.0.1:10262
keelson-network http://127.0.0.1:10265
kube-apiserver https://127.0.0.1:6443
kube-controller-manager https://127.0.0.1:10257
kube-proxy http://127.0.0.1:10249
kube-scheduler https://127.0.0.1:10259
kube-store http://127.0.0.1:2381
kubelet https://127.0.0.1:10250
END
}

missing() { comm -23 <(sort -u "$here"/served/*.txt) <(served); }

{
    kubectl create serviceaccount scraper
    kubectl create clusterrolebinding scraper --clusterrole cluster-admin --serviceaccount default:scraper
    kubectl apply -f "$here/../../deploy/sample/web.yaml"
    kubectl rollout status deployment/web --timeout=180s
} >&2
node=$(kubectl get nodes -o jsonpath='{..addresses[?(@.type=="InternalIP")].address}')
token=$(kubectl create token scraper)
if [ "${1:-}" = --record ]; then
    served
else
    until_true 120 "the released metrics and routes are served" equals "" missing
fi
