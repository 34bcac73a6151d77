#!/usr/bin/env bash
# Records a release's holds, withdrawals and local settings, from a throwaway machine. Run it on the release's tree.
#   record-edits.sh VERSION RELEASE_BINARIES
. "$(dirname "$(realpath "$0")")/recording.sh"
out=$out/edits etc=$work/one/etc
mkdir -p "$out"/{holds,units}

init() {
    machines_with_programs one
    import_image one pause
    form_cluster one --addons none
    healthy one
}

withdraw() {
    quietly k delete clusterrolebinding kubeadm:node-autoapprove-bootstrap
    quietly k patch clusterrolebinding kubeadm:get-nodes --type merge -p '{"subjects": [{"kind": "Group", "name": "installers"}]}'
    quietly machine one kubeadm init phase bootstrap-token --skip-token-print
    k get -n kube-system configmap keelson-never-restored -o json > "$out/never-restored.json"
    k get clusterrolebinding kubeadm:get-nodes -o json --show-managed-fields > "$out/edited-binding.json"
}

change_locally() {
    echo "{apiVersion: kubeadm.k8s.io/v1beta4, kind: ClusterConfiguration,
        scheduler: {extraArgs: [{name: v, value: '2'}]}}" > "$work/one/root/local.yaml"
    quietly machine one kubeadm upgrade node --config /root/local.yaml
    install -m 644 -t "$out" "$etc"/kubernetes/keelson-{node,local-settings}.json
}

# Every name in the manual's table is held, and the status must know each of them.
hold() {
    mkdir -p "$etc/kubernetes/holds"
    # shellcheck disable=SC2016
    sed -n '/^| Name |/,/^$/s/^| `\([a-z-]*\)`.*/\1/p' "$repo/docs/tasks/holds.md" | (cd "$etc/kubernetes/holds" && xargs touch)
    until_true 60 "the status shows the holds" shows 'Held on one: virtual-ip' machine one kubeadm status
    omits 'NO EFFECT' machine one kubeadm status
    quietly machine one systemctl disable --now kube-proxy
    cp "$etc"/kubernetes/holds/* "$out/holds/"
    cp "$etc/systemd/system/kube-proxy.service" "$out/units/"
}

run_steps init withdraw change_locally hold
