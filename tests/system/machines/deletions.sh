#!/usr/bin/env bash
# Two nodes. The store returns to a disk snapshot, kubeadm's API objects are deleted, and a worker misses an interrupted CA rotation.
#   deletions.sh [BIN_DIR [OLD_BIN_DIR]]      programs from BIN_DIR (default target/release); the old kubeadm begins the rotation
# shellcheck disable=SC2016
. "$(dirname "$(realpath "$0")")/cluster.sh"
old=${2:-$bin} first=10.98.7.1

agent() { machine "$1" systemctl "$2" keelson-agent; }
rotate() { machine one "$1" certs rotate-ca --yes --grace-period 1s "${@:2}"; }
owned_rules() { system get clusterroles,clusterrolebindings,roles,rolebindings -o name | grep -E '/(kubeadm|keelson)' | grep -v autoapprove-bootstrap; }
objects() {
    owned_rules
    system get configmap/{kubeadm-config,kubelet-config,keelson-addons,keelson-control-nodes} service/kube-dns \
        -o jsonpath='{.items[*].data}{.items[*].spec}'
}
all_objects_exist() { diff "$work/objects" <(objects); }

create_cluster() {
    machines_with_programs 'one two' keelson-local-storage
    mkdir -p "$programs/old"
    cp -L "$old"/{kubeadm,kube-store} "$programs/old/"
    import_image two pause
    form_cluster one --token $token --addons local-storage
    fails_with --node-name join two $first --node-name one
    quietly join two $first
    healthy one
    rm "$work/one/etc/kubernetes/super-admin.conf"
    objects > "$work/objects"
}

run_on_worker() { quietly k run "$1" --image keelson.local/web:1 --port 80 --expose --overrides '{"spec": {"nodeName": "two"}}'; }

write_config_maps() {
    jq -n --argjson count "$1" 'range($count) | {apiVersion: "v1", kind: "ConfigMap", metadata: {generateName: "filler-"}}' |
        quietly k create --validate=false -f -
}

worker_has_only() {
    k exec "$1" -- fetch "$1" &&
        equals "" machine two ctr -n k8s.io containers list -q 'labels."io.kubernetes.pod.name"==ghost' &&
        fails_with 'cannot resolve ghost' k exec "$1" -- fetch ghost
}

# return_to_snapshot POD LOST_WRITES LATER_WRITES: the control node returns to a snapshot of its disk, and the worker must follow.
return_to_snapshot() {
    machine_freeze one
    cp -a "$work/one/var/lib/etcd" "$work/snapshot"
    machine_thaw one
    write_config_maps "$2"
    run_on_worker ghost
    until_true 120 "ghost answers" k exec ghost -- fetch ghost
    machine_off one
    machine_freeze two
    rm -r "$work/one/var/lib/etcd"
    mv "$work/snapshot" "$work/one/var/lib/etcd"
    machine_boot one
    until_true 120 "the API is back" k get --raw /readyz
    run_on_worker "$1"
    write_config_maps "$3"
    machine_thaw two
    until_true 60 "the worker serves $1 and has removed ghost" worker_has_only "$1"
    quietly k delete pod,service "$1" --grace-period=1
}

store_is_behind_the_worker() { return_to_snapshot behind 300 1; }
store_has_passed_the_worker() { return_to_snapshot passed 50 300; }

delete_objects() {
    local rules
    mapfile -t rules < <(owned_rules | grep -vE 'cluster-admins|keelson:agents')
    quietly system delete --wait=false configmaps --all
    quietly system delete --wait=false service/kube-dns "${rules[@]}" clusterrolebinding/keelson:agents
}

deleted_objects_return() {
    local storage=(machine two systemctl show --property InvocationID keelson-local-storage) before
    until_true 60 "the add-on runs" machine two systemctl is-active keelson-local-storage
    before=$("${storage[@]}")
    delete_objects
    until_true 60 "the objects are restored" all_objects_exist
    until_true 10 "the repair has an event" shows 'Created the deleted Service kube-dns again' system get events
    agent one stop
    delete_objects
    fails_with Forbidden outside kubectl --kubeconfig "$work/one/etc/kubernetes/keelson-agent.conf" --server "https://$first:6443" get nodes
    agent one start
    until_true 60 "the objects are restored from the disk" all_objects_exist
    quietly system patch configmap keelson-control-nodes -p '{"data": null}'
    until_true 60 "the store's member is listed again" all_objects_exist
    healthy one
    equals "$before" "${storage[@]}"
}

intended_deletions_last() {
    quietly k annotate clusterrole kubeadm:get-nodes keelson.io/restore=false
    k get clusterrole kubeadm:get-nodes -o yaml > "$work/role"
    quietly k delete clusterrole kubeadm:get-nodes
    until_true 60 "the withdrawal is recorded" shows ClusterRole.kubeadm_get-nodes system get configmap keelson-never-restored -o yaml
    quietly k delete storageclass local-path
    shows 'Not writing ClusterRole.kubeadm_get-nodes' machine one kubeadm upgrade apply --yes
    fails_with NotFound k get storageclass local-path
    quietly machine one kubeadm addon disable local-storage
    # The agent handles the deletions of one kind in order.
    quietly k delete --wait=false clusterrole keelson:network-policy
    until_true 60 "a later deletion is undone" k get clusterrole keelson:network-policy
    quietly machine one kubeadm init phase bootstrap-token
    fails_with NotFound k get clusterrole kubeadm:get-nodes
    equals "" k get clusterroles -l keelson.io/addon -o name
    quietly k create -f "$work/role"
}

registry_setting_outlives_its_secret() {
    machine one kubeadm registry apply --no-check - \
        <<< '{apiVersion: kubeadm.keelson.io/v1alpha1, kind: RegistryConfiguration, registries: {registry.test: {plainHTTP: true}}}'
    local runtime=(machine two systemctl show --property InvocationID containerd) before
    before=$("${runtime[@]}")
    quietly system delete --wait=false secret keelson-registries
    until_true 60 "the setting is restored" shows registry.test machine one kubeadm registry show
    equals "$before" "${runtime[@]}"
    quietly machine one kubeadm registry clear
    machine two test ! -e /etc/kubernetes/registries
    shows 'no registry setting' machine one kubeadm registry show
}

control_node_regains_its_role() {
    quietly k delete node one
    machine one systemctl restart kubelet
    until_true 60 "the Node has its role and taint" shows control-plane \
        k get nodes -l node-role.kubernetes.io/control-plane -o jsonpath='{.items[*].spec.taints}'
    healthy one
}

hook_has_a_home() {
    printf '#!/bin/sh\necho "$HOME" > /root/home\ntest ! -e /root/fail\n' > "$programs/hook"
    local maintain=(machine one kubeadm maintain --yes --node two --hook /usr/local/bin/hook)
    "${maintain[@]}" --dry-run
    machine two test ! -e /root/home
    machine two touch /root/fail
    fails_with 'the node stays cordoned' "${maintain[@]}"
    machine two rm /root/fail
    "${maintain[@]}"
    equals /root machine two cat /root/home
    equals "" k get node two -o jsonpath='{.spec.unschedulable}'
}

request_certificate() {
    local request
    request=$(openssl req -new -newkey rsa:2048 -nodes -keyout "$work/$1.key" -subj "/CN=$1" 2> /dev/null | base64 -w0)
    quietly k create -f - <<< "apiVersion: certificates.k8s.io/v1
kind: CertificateSigningRequest
metadata: {name: $1}
spec: {request: $request, signerName: kubernetes.io/kube-apiserver-client, usages: [client auth]}"
    quietly k certificate approve "$1"
    until_true 60 "the certificate is issued" shows Issued k get csr "$1"
}

interrupted_rotation_resumes() {
    machine_off two
    quietly k delete node two
    rotate /usr/local/bin/old/kubeadm --stop-after trust
    rotate kubeadm --dry-run
    rotate kubeadm --stop-after renew
    use_admin_of one
    request_certificate visitor
    rotate kubeadm 2>&1 | tee "$work/rotation"
    grep -q 'bootstrap tokens still work' "$work/rotation"
    grep -q 'certificates to visitor' "$work/rotation"
    grep -q SUCCESS "$work/rotation"
    machine one test ! -e /etc/kubernetes/pki/rotation.json
    use_admin_of one
}

absent_worker_is_told_how_to_return() {
    machine_boot two
    fails_with 'CA has changed' machine two kubeadm status
    fails_with 'CA has changed' machine two kubeadm repair certificates --token $token
    quietly machine two kubeadm reset --force
    quietly machine two sh -c "$(machine one kubeadm token create --print-join-command)"
    healthy one
}

store_decides_who_is_a_control_node() {
    prepare_rejoin two one
    quietly join_control two $first
    healthy one
    quietly system annotate configmap keelson-control-nodes keelson.io/restore=false
    quietly system delete configmap keelson-control-nodes
    fails_with 'the API stops without two' machine one kubeadm maintain --node two --reboot --dry-run
    fails_with 'is a control node' machine one kubeadm expel two
    quietly machine one kubeadm init phase upload-config all
    local list=(system get configmap keelson-control-nodes -o 'jsonpath={.data.two}')
    until_true 60 "both nodes are listed" equals 10.98.7.2:6443 "${list[@]}"
    quietly machine two kubeadm reset --force
    equals "" "${list[@]}"
}

run_steps create_cluster store_is_behind_the_worker store_has_passed_the_worker deleted_objects_return intended_deletions_last \
    registry_setting_outlives_its_secret control_node_regains_its_role hook_has_a_home interrupted_rotation_resumes \
    absent_worker_is_told_how_to_return store_decides_who_is_a_control_node
