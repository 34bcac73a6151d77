#!/usr/bin/env bash
# Fills each TCP port of a throwaway one-node cluster from one address, and prints the time of an answer to another.
# Fails if one takes a second. Needs root, and a hard limit of at least 17,000 open files.
#   KEELSON_BIN=$PWD/target/release tests/bench/listeners.sh
set -euo pipefail
repo=$(cd "$(dirname "$0")/../.." && pwd)
if [ "${1:-}" != --inside ]; then
    export BENCH=${KEELSON_BIN:-${CARGO_TARGET_DIR:-$repo/target}/debug}/bench
    exec "$repo/tests/cluster.sh" --addons all "$0" --inside
fi

# A single node runs no balancer of its own.
echo '{"controlNodes": ["198.51.100.2:6443"], "endpoint": "198.51.100.2:6443"}' > /run/api-servers
"$KEELSON_BIN/kubeadm" balancer --servers-file /run/api-servers --ca-file "$KEELSON_DIR/pki/ca.crt" > "$KEELSON_DIR/log/balancer.log" 2>&1 &
until curl -sk --noproxy '*' -o /dev/null https://127.0.0.1:6444; do
    kill -0 $!
    sleep 0.2
done
"$BENCH" listeners --pki "$KEELSON_DIR/pki"
