#!/usr/bin/env bash
# Records what a release's ingress stores about a Gateway, from a throwaway cluster. A unit test reads it with today's code.
#   KEELSON_BIN=RELEASE_BINARIES tests/cluster.sh --addons ingress addons/ingress/released/record.sh VERSION
set -euo pipefail
out=$(dirname "$0")/${1:?usage: record.sh VERSION}.json
crds=$(tests/harness/reference/fetch.sh gateway-api)
kubectl create -f "$crds"
kubectl wait --for=condition=Established crd --all --timeout=120s
kubectl create -f - << 'END'
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: public}
spec: {gatewayClassName: keelson, listeners: [{name: http, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop}
spec: {parentRefs: [{name: public}], hostnames: [shop.example.com]}
END
records=(configmap/gateway-ports configmap/gateway-hosts.default)
for record in "${records[@]}"; do kubectl wait --for=create -n keelson-ingress "$record" --timeout=120s; done
kubectl get -n keelson-ingress "${records[@]}" -o json | jq .items > "$out"
