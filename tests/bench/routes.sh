#!/usr/bin/env bash
# Measures keelson-ingress --controller with 5,000 routes in 50 namespaces: the time from the API server's answer to one
# change until it is served, and the peak resident memory. Fails if a target (100 ms, 100 MiB) is missed.
#   tests/bench/routes.sh [Ingress] [HTTPRoute]      needs root and Debian's nginx; each kind gets a new API server
# Programs come from KEELSON_BIN (default target/release).
set -euo pipefail
repo=$(cd "$(dirname "$0")/../.." && pwd)
export KEELSON_BIN=${KEELSON_BIN:-${CARGO_TARGET_DIR:-$repo/target}/release}
if [ "${1:-}" != --inside ]; then
    hash nginx || { echo "install it with: apt-get install nginx" >&2; exit 1; }
    PATH=$("$repo/tests/harness/reference/fetch.sh" kubernetes):$PATH
    [ $# -gt 0 ] || set -- Ingress HTTPRoute
    [[ $* != *HTTPRoute* ]] || "$repo/tests/harness/reference/fetch.sh" gateway-api > /dev/null
    status=0
    for kind; do "$repo/tests/harness/isolated.sh" "$0" --inside "$kind" || status=1; done
    exit $status
fi
. "$repo/tests/differential/edge/proxies.sh"

start_api_server
if [ "$2" = HTTPRoute ]; then
    kubectl create -f "$("$repo/tests/harness/reference/fetch.sh" gateway-api)" > /dev/null
    kubectl wait crd --all --for condition=Established --timeout 120s > /dev/null
fi
kubectl config view --flatten --output json > $dir/admin.json
start_nginx backend <<< "server { listen $host:${port[backend]}; return 200; }"
start_keelson env
python3 -B "$repo/tests/differential/edge/many_routes.py" "$2" --kubeconfig $dir/admin.json --pid "${pid[keelson]}" --host $host \
    --backend-port "${port[backend]}" --ingress-port "${port[keelson-http]}"
