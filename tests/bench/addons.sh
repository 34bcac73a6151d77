#!/usr/bin/env bash
# Prints the idle memory of the six add-ons on a throwaway one-node cluster with the sample application. Needs root.
#   KEELSON_BIN=$PWD/target/release tests/bench/addons.sh [IDLE_SECONDS]
# The log shipper sends to a UDP socket on loopback. Under systemd it also runs journalctl, which is not measured here.
set -euo pipefail
repo=$(cd "$(dirname "$0")/../.." && pwd)
if [ "${1:-}" != --inside ]; then
    exec "$repo/tests/cluster.sh" --addons all "$0" --inside "${1:-120}"
fi

perl -MIO::Socket::INET -e 'my $sink = IO::Socket::INET->new(Proto => "udp", LocalAddr => "127.0.0.1:514") or die; sleep' &
trap 'kill $!' EXIT
{
    kubectl create configmap keelson-logs -n kube-system --from-literal=sink=syslog --from-literal=url=udp://127.0.0.1
    kubectl apply -f "$repo/deploy/sample/web.yaml"
    kubectl rollout status deployment/web --timeout=120s
    kubectl wait --for=condition=Available apiservice/v1beta1.metrics.k8s.io --timeout=120s
    kubectl get nodemetrics
} > /dev/null
sleep "$2"

for program in keelson-{metrics,local-storage,ingress,ingress-controller,logs,dashboard} cloud-controller-manager; do
    awk -v program="$program" '{ kb[$1] = $2 } END { print program, kb["Rss:"], kb["Pss:"] }' \
        "/proc/$(cat "$KEELSON_DIR/run/$program.pid")/smaps_rollup"
done | awk '
    function row(name, rss, pss) { printf "%-26s %8.1f %8.1f\n", name, rss / 1024, pss / 1024 }
    BEGIN { printf "%-26s %8s %8s\n", "program", "RSS MiB", "PSS MiB" }
    { row($1, $2, $3); all_rss += $2; all_pss += $3 }
    END { row("total", all_rss, all_pss) }'
