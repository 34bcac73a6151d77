# shellcheck shell=bash disable=SC2119
# An emulated machine that runs upstream's kubelet or Keelson's against upstream's API server; sourced, not run.
. "$(dirname "$(realpath "${BASH_SOURCE[0]}")")/guest.sh"

make_machines() {
    local layers reference
    reference=$("$repo/tests/harness/reference/fetch.sh" kubernetes)
    prepare_machines
    install -D -t "$programs" "$reference/kube-apiserver" "$("$repo/tests/harness/reference/fetch.sh" etcd)/etcd"
    sed s/127.0.0.1/10.98.7.1/ "$repo/tests/differential/kubelet/host/kubeconfig.yaml" > "$work/admin.conf"
    layers=$(guest_layers)
    base=$layers new_machine vm 2
    import_image vm pause
    machine_shutdown vm
    cp "$work/admin.conf" "$work/vm/root/"
    install -D "$reference/kubelet" "$work/vm/opt/upstream/kubelet"
    install -D "$bin/kubelet" "$work/vm/opt/keelson/kubelet"
}

start_api() {
    new_machine api 1
    quietly openssl genrsa -out "$work/api/key"
    echo differential,admin,1,system:masters > "$work/api/tokens"
    quietly machine api systemd-run etcd --unsafe-no-fsync
    quietly machine api systemd-run kube-apiserver --etcd-servers http://127.0.0.1:2379 --token-auth-file /tokens \
        --service-account-{key,signing-key}-file=/key --service-account-issuer test --disable-admission-plugins ServiceAccount
    until_true 180 "the API server is ready" k get --raw /readyz
}

# start_kubelet upstream|keelson SETTINGS: SETTINGS are lines of its KubeletConfiguration.
start_kubelet() {
    guest sh -c 'rm -f /var/lib/kubelet/*_state; cat > kubelet.yaml' << END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
resolvConf: /dev/null
makeIPTablesUtilChains: false
$2
END
    quietly guest systemd-run --collect --unit kubelet -E GOMAXPROCS=1 "/opt/$1/kubelet" --kubeconfig /root/admin.conf --config /root/kubelet.yaml
    until_true 300 "$1's kubelet runs" k get node vm
}

stop_kubelet() {
    guest systemctl stop kubelet
    quietly k delete node vm
}

# create NAME SPEC
create() {
    k create --validate=false -o jsonpath='{.metadata.uid}' -f - <<< "---
{apiVersion: v1, kind: Pod, metadata: {name: $1}, spec: {nodeName: vm, hostNetwork: true, restartPolicy: Never, $2}}"
}

has_status() { k get pod "$1" -o json | tee "$work/pod" | jq -e "$2"; }
