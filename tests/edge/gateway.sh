#!/usr/bin/env bash
# Runs the Gateway API tests on a throwaway cluster. Needs root. README.md lists the settings.
#   tests/edge/gateway.sh [PYTEST_ARGUMENT...]
set -euo pipefail
cd "$(dirname "$0")/../.."
GATEWAY_CRDS=$(realpath -e "${KEELSON_SPEC:-../shared/spec}/gateway-api")
TRAEFIK=${TRAEFIK:-$(realpath "$(tests/reference/fetch.sh traefik)")/traefik}
bin=$(tests/edge/install.sh)
export GATEWAY_CRDS TRAEFIK
unset {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY
exec tests/cluster.sh --addons ingress,load-balancer env --chdir tests/edge/gateway "$bin/pytest" "$@"
