# shellcheck shell=bash
# Reads the health and metrics ports of a cluster from tests/cluster.sh --addons all; sourced, not run.

# Creates an account that may read them. The other functions also work in child processes afterwards.
prepare_scrapes() {
    kubectl create serviceaccount scraper >&2
    kubectl create clusterrolebinding scraper --clusterrole cluster-admin --serviceaccount default:scraper >&2
    SCRAPE_NODE=$(kubectl get nodes -o jsonpath='{..addresses[?(@.type=="InternalIP")].address}')
    SCRAPE_TOKEN=$(kubectl create token scraper --duration 48h)
    export SCRAPE_NODE SCRAPE_TOKEN
}

scrape() { curl --noproxy '*' --insecure --silent --fail --max-time 10 --oauth2-bearer "$SCRAPE_TOKEN" "$1"; }

# Prints each program and its URL.
scrape_targets() {
    cat << END
cloud-controller-manager https://127.0.0.1:10258
cluster-dns http://$SCRAPE_NODE:9153
keelson-ingress http://$SCRAPE_NODE:10254
keelson-ingress-controller http://$SCRAPE_NODE:10270
keelson-local-storage http://$SCRAPE_NODE:10263
keelson-logs http://$SCRAPE_NODE:10264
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
