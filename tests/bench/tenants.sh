#!/usr/bin/env bash
# Holds one namespace over every limit of the add-ons on a throwaway one-node cluster. Prints how soon another's Ingresses are
# served, whether its log lines reach OpenSearch, and each add-on's peak memory. Fails if a target is missed. Needs root.
#   KEELSON_BIN=$PWD/target/release tests/bench/tenants.sh
# It installs OpenSearch with micromamba, unless OPENSEARCH names a conda environment that has it.
set -euo pipefail
repo=$(cd "$(dirname "$0")/../.." && pwd)
target=${CARGO_TARGET_DIR:-$repo/target}
if [ "${1:-}" != --inside ]; then
    OPENSEARCH=${OPENSEARCH:-$(dirname "$("$repo/tests/harness/reference/fetch.sh" opensearch)")}
    export OPENSEARCH BENCH=${KEELSON_BIN:-$target/debug}/bench
    exec "$repo/tests/cluster.sh" --addons all "$0" --inside
fi

"$repo/tests/scenarios/addons/opensearch.sh" > "$KEELSON_DIR/log/opensearch.log" 2>&1 &
until curl -sf --noproxy '*' -o /dev/null http://127.0.0.1:9200/_cluster/health; do
    kill -0 $!
    sleep 1
done
kubectl create configmap keelson-logs -n kube-system --from-literal=sink=elasticsearch --from-literal=url=http://127.0.0.1:9200 > /dev/null
"$BENCH" tenants --node-ip 198.51.100.2 --certificate "$KEELSON_DIR"/pki/apiserver.{crt,key}
