#!/usr/bin/env bash
# Prints the rows of series.tsv that the cluster on this host does not export with that type and those labels.
#   series.sh TOKEN_FILE
set -euo pipefail
token=$(cat "${1:?usage: series.sh TOKEN_FILE}")
list=$(dirname "$(realpath "$0")")/series.tsv
dns=$(kubectl get endpointslices -n kube-system -l kubernetes.io/service-name=kube-dns \
    -o 'jsonpath={.items[0].endpoints[0].addresses[0]}')

while read -r target url; do
    curl -fsSk --noproxy '*' --oauth2-bearer "$token" "$url" | awk -v target="$target" '
        NR == FNR { if ($1 == target) { type[$2] = $3; labels[$2] = $4 }; next }
        $2 == "TYPE" { declared = $4 }
        /^#/ { next }
        {
            name = $1
            sub(/\{.*/, "", name)
            if (declared == "histogram") sub(/_bucket$/, "", name)
            if (!(name in type) || type[name] != declared) next
            count = split(labels[name], wanted, ",")
            for (i = 1; i <= count; i++) if ($0 !~ "[{,]" wanted[i] "=") next
            delete type[name]
        }
        END { for (name in type) print "missing:", target, name, type[name], labels[name] }
    ' "$list" -
done << END
apiserver https://127.0.0.1:6443/metrics
etcd http://127.0.0.1:2381/metrics
kube-controller-manager https://127.0.0.1:10257/metrics
kube-dns http://$dns:9153/metrics
kube-proxy http://127.0.0.1:10249/metrics
kube-scheduler https://127.0.0.1:10259/metrics
kube-scheduler/resources https://127.0.0.1:10259/metrics/resources
kubelet https://127.0.0.1:10250/metrics
kubelet/cadvisor https://127.0.0.1:10250/metrics/cadvisor
kubelet/probes https://127.0.0.1:10250/metrics/probes
kubelet/resource https://127.0.0.1:10250/metrics/resource
END
