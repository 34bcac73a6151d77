#!/usr/bin/env bash
# Runs the Gateway API tests on a throwaway cluster. Needs root. README.md lists the settings.
#   tests/differential/edge/gateway.sh [PYTEST_ARGUMENT...]
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../../.."
GATEWAY_CRDS=$(tests/harness/reference/fetch.sh gateway-api)
TRAEFIK=${TRAEFIK:-$(realpath "$(tests/harness/reference/fetch.sh traefik)")/traefik}
bin=$(tests/differential/edge/install.sh)
export GATEWAY_CRDS TRAEFIK
unset {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY
exec tests/cluster.sh --addons ingress,load-balancer env --chdir tests/differential/edge/gateway "$bin/pytest" "$@"
