# shellcheck shell=bash disable=SC2154
# The steps of upgrade.sh that run the isolation tests on the upgraded cluster; sourced, not run.

# in_network NAME COMMAND...: runs one of the host's programs in a machine's network.
in_network() { nsenter --net --target "$(machine_leader "$1")" "${@:2}"; }

rights_match_the_manual() {
    local subjects
    quietly machine u1 kubeadm addon enable metrics local-storage load-balancer ingress logs dashboard
    subjects=$(openssl x509 -in "$kubelet_client" -noout -subject -nameopt multiline | sed -n 's/ *commonName *=/User/p; s/ *organizationName *=/Group/p')
    k get clusterroles,clusterrolebindings,roles,rolebindings -A -o json |
        jq -r --arg kubelet_client "$subjects" -f "$repo/tests/scenarios/faults/rights/table.jq" > "$work/rights"
    # shellcheck disable=SC2016 # Markdown's backticks.
    same "the rights are those in docs/reference/api-rights.md" <(sed -n '/^```text rights$/,/^```$/{//!p}' "$repo/docs/reference/api-rights.md") "$work/rights"
}

false_worker_harms_nobody() {
    cp "$bin/false-worker" "$programs/"
    machine u1 false-worker --kubeconfig /etc/kubernetes/admin.conf --units /etc/systemd/system --seed "${KEELSON_SEED:-1}" -- kubeadm
    healthy u1
    no_container_restarted
}

full_ports_answer() {
    local name
    for name in u1 worker; do
        in_network $name "$bin/bench" listeners --pki "$work/$name/etc/kubernetes/pki"
    done
    healthy u1
    no_container_restarted
}

start_opensearch() {
    OPENSEARCH=${OPENSEARCH:-$(dirname "$("$repo/tests/harness/reference/fetch.sh" opensearch)")}
    export OPENSEARCH
    (
        # It ends with the machine at the latest.
        # shellcheck disable=SC2016 # The inner shell expands its argument.
        exec nsenter --net --pid --target "$(machine_leader u1)" unshare --mount-proc \
            sh -c 'mount -t tmpfs tmpfs /run && exec "$0"' "$repo/tests/scenarios/addons/opensearch.sh"
    ) > "$work/opensearch.log" 2>&1 &
    opensearch=$!
    disown
    until_true 600 "OpenSearch runs" in_network u1 curl -sf --noproxy '*' http://127.0.0.1:9200/_cluster/health
}

tenant_gets_only_its_share() {
    local opensearch
    # Peak memory counts from a start, and the ports may have been filled.
    machine u1 systemctl restart keelson-{ingress,ingress-controller,logs,metrics,dashboard,local-storage} cloud-controller-manager
    start_opensearch
    # Only u1 reaches OpenSearch.
    quietly k cordon worker
    quietly k create configmap keelson-logs -n kube-system --from-literal=sink=elasticsearch --from-literal=url=http://127.0.0.1:9200
    in_network u1 "$bin/bench" tenants --kubeconfig "$work/admin.conf" --node-ip "$first" --certificate "$work"/u1/etc/kubernetes/pki/apiserver.{crt,key}
    quietly k delete configmap keelson-logs -n kube-system
    xargs kill < "/proc/$opensearch/task/$opensearch/children"
    quietly k delete namespace noisy quiet --timeout=600s
    quietly k uncordon worker
    quietly machine u1 kubeadm addon disable logs dashboard
    no_container_restarted
}
