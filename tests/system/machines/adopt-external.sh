#!/usr/bin/env bash
# Adopts an old cluster in Kubespray's style: external etcd with a certificate for each node, a directory mounted over
# /etc/kubernetes, additions to the kubelet's unit, and objects that are stored as v1beta1.
#   adopt-external.sh [BIN_DIR]      default target/release
. "$(dirname "$(realpath "$0")")/cluster.sh"
. "$here/upstream.sh"
. "$here/adopt/etcd.sh"

old_objects() { k get ingress/old pdb/old endpointslice/old -o json | jq -S '.items[] | .spec // .endpoints'; }
web_containers() { k get pods -o jsonpath='{..containerID}'; }

store_old_objects() {
    local resource value
    while read -r resource value; do
        base64 -d <<< "$value" | quietly etcdctl put "/registry/$resource/default/old"
    done < "$here/adopt/v1beta1.txt"
}

make_upstream_cluster() {
    local name dir=/etc/ssl/etcd
    build_upstream
    for name in c1 c2; do
        upstream_machine $name "${name#c}"
        bridge_network $name "${name#c}"
        machine $name sh -ec "mkdir -p /etc/kubernetes/admission $dir; cd $ssl; cp ca.pem $dir
            cp node.pem $dir/node-$name.pem; cp node-key.pem $dir/node-$name-key.pem"
    done
    init_upstream "s|^etcd: .*|etcd: {external: {endpoints: ['$etcd'], caFile: $dir/ca.pem, certFile: $dir/node-c1.pem, keyFile: $dir/node-c1-key.pem}}|
        /^apiServer:/,/extraVolumes/c apiServer: {extraVolumes: [{name: admission, hostPath: /etc/kubernetes/admission, mountPath: /etc/kubernetes}]}" \
        --upload-certs
    quietly k scale -n kube-system deployment/coredns --replicas 0
    quietly join_control c2 10.98.7.1 --skip-phases preflight
    machine c2 sh -ec "cd /etc/kubernetes; sed s/node-c1/node-c2/ manifests/kube-apiserver.yaml > edited
        mv edited manifests/kube-apiserver.yaml; rm $dir/node-c1*"
    until_true 180 "c2 uses its own certificate" machine c2 pgrep -f node-c2.pem
    until_true 120 "its API server is ready" k --server https://10.98.7.2:6443 get --raw /readyz
    deploy_application
    store_old_objects
    old_objects > "$work/objects"
    shows pdb.kubernetes.io/deprecated-v1beta1-empty-selector-match cat "$work/objects"
    shows '"zone"' cat "$work/objects"
    web_containers > "$work/containers"
}

plan_names_what_would_be_lost() {
    local units=$work/c1/usr/lib/systemd/system
    sed -i '/^Restart=/a TasksMax=4321' "$units/kubelet.service"
    if adopt c1 plan > "$work/plan" 2>&1; then return 1; fi
    cat "$work/plan"
    shows 'kubelet.service sets TasksMax' cat "$work/plan"
    equals 1 grep -c ERROR "$work/plan"
    sed -i /TasksMax/d "$units/kubelet.service"
    printf '[Service]\nTasksMax=4321\n' | install -D -m 644 /dev/stdin "$work/c1/etc/systemd/system/kubelet.service.d/local.conf"
}

adopt_roll_back_and_finish() {
    timed "adopting c1" adopt c1 apply --yes
    timed "adopting c2" adopt c2 apply --yes
    timed "rolling c2 back" adopt c2 rollback --yes
    until_true 120 "c2 can be adopted again" adopt c2 plan
    timed "adopting c2" adopt c2 apply --yes
    timed finishing adopt c1 finish --yes
    same "the old objects are as upstream served them" "$work/objects" <(old_objects)
    same "no container restarted" "$work/containers" <(web_containers)
    equals 4321 machine c1 systemctl show --value -p TasksMax kubelet
    quietly machine c2 $ours backup
}

run_steps start_etcd make_upstream_cluster plan_names_what_would_be_lost adopt_roll_back_and_finish
