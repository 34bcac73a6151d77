#!/usr/bin/env bash
# The calls of Cluster API's control plane provider, made with kubectl and etcdctl: it grows to three control nodes and replaces one.
#   cluster-api.sh [BIN_DIR]      programs from BIN_DIR (default target/release)
. "$(dirname "$(realpath "$0")")/cluster.sh"
pki=$work/c1/etc/kubernetes/pki


# forwarded POD PORT COMMAND...: runs the command while port 12345 leads to the pod.
forwarded() {
    local forward code=0
    : > "$work/forward"
    nsenter --net="/run/netns/$machines_netns" kubectl --kubeconfig "$work/admin.conf" -n kube-system \
        port-forward "pod/$1" "12345:$2" > "$work/forward" 2>&1 &
    forward=$!
    until_true 20 "a port-forward reaches $1" grep -q Forwarding "$work/forward" >&2 && outside "${@:3}" || code=$?
    kill $forward 2> /dev/null || true
    wait $forward || true
    return $code
}

etcd_on() {
    forwarded "etcd-$1" 2379 "$("$repo/tests/harness/reference/fetch.sh" etcd-old)/etcdctl" \
        --endpoints https://127.0.0.1:12345 --cacert "$pki/etcd/ca.crt" \
        --cert "$work/provider.crt" --key "$work/provider.key" "${@:2}"
}
member_id() { etcd_on c1 member list | awk -F', ' -v name="$1" '$3 == name { print $1 }'; }
member_names() { etcd_on "$1" member list | awk -F', ' '{ print $3 }' | sort | xargs; }
leads() { [ "$(etcd_on "$1" endpoint status | awk -F', ' '{ print $5 }')" = true ]; }
subject_of() { forwarded "kube-apiserver-$1" 6443 openssl s_client -connect 127.0.0.1:12345 < /dev/null 2> /dev/null | openssl x509 -noout -subject; }

# inspect NAME...: what the provider checks before each change.
inspect() {
    local name component
    for name; do
        for component in etcd kube-apiserver kube-controller-manager kube-scheduler; do
            until_true 120 "$component-$name is ready" equals True system get pods -l "tier=control-plane,component=$component" \
                --field-selector "metadata.name=$component-$name" -o jsonpath='{.items[*].status.conditions[?(@.type=="Ready")].status}'
        done
        shows node-role.kubernetes.io/control-plane:NoSchedule k get nodes -l node-role.kubernetes.io/control-plane= \
            --field-selector "metadata.name=$name" -o jsonpath='{range .items[*].spec.taints[*]}{.key}:{.effect} {end}'
        equals "$*" member_names "$name"
        quietly etcd_on "$name" alarm list
        omits alarm: cat "$work/output"
        shows kube-apiserver subject_of "$name"
    done
}

# The provider's cloud-init brings the shared keys, so it passes no certificate key.
add_machine() {
    mkdir -p "$work/$1/etc/kubernetes/pki"
    tar -C "$pki" -c {ca,front-proxy-ca,etcd/ca}.{crt,key} sa.{key,pub} | machine "$1" tar -C /etc/kubernetes/pki -x
    jq -n --arg token $token --arg server $vip:6443 --arg name "$2" '{apiVersion: "kubeadm.k8s.io/v1beta4", kind: "JoinConfiguration",
        controlPlane: {localAPIEndpoint: {}}, nodeRegistration: {name: $name},
        discovery: {bootstrapToken: {apiServerEndpoint: $server, token: $token, unsafeSkipCAVerification: true}}}' > "$work/$1/root/join.yaml"
    timed "join of $2" machine "$1" kubeadm join --config /root/join.yaml
}

create_first_machine() {
    machines_with_package c1 c2 c3
    form_cluster c1 --control-plane-endpoint $vip --virtual-ip $vip --token $token --addons none
    quietly openssl req -newkey rsa:2048 -nodes -subj /CN=cluster-api.x-k8s.io -keyout "$work/provider.key" -out "$work/provider.csr"
    quietly openssl x509 -req -in "$work/provider.csr" -CA "$pki/etcd/ca.crt" -CAkey "$pki/etcd/ca.key" -set_serial 0 \
        -extfile <(printf '%s\n' keyUsage=critical,digitalSignature extendedKeyUsage=clientAuth) -out "$work/provider.crt"
    inspect c1
}

update_cluster_objects() {
    local version
    version=$(k get node c1 -o jsonpath='{.status.nodeInfo.kubeletVersion}')
    system get configmap kubeadm-config -o json | jq --arg version "$version" \
        '.data.ClusterConfiguration |= ([splits("\n") | select(startswith("kubernetesVersion:") | not)] + ["kubernetesVersion: " + $version] | join("\n"))' |
        quietly system replace -f -
    k get clusterrolebinding kubeadm:apiserver-kubelet-client > /dev/null 2>&1 ||
        quietly k create clusterrolebinding kubeadm:apiserver-kubelet-client --clusterrole system:kubelet-api-admin --user kube-apiserver-kubelet-client
    fails_with NotFound system get daemonset kube-proxy
    fails_with NotFound system get deployment coredns
}

grow_to_three() {
    add_machine c2 c2
    inspect c1 c2
    add_machine c3 c3
    inspect c1 c2 c3
}

# The new machine has the old one's name and address.
replace_a_machine() {
    local name
    for name in c1 c2; do
        if leads $name; then quietly etcd_on $name move-leader "$(member_id c3)"; fi
    done
    until_true 30 "c3 leads the store" leads c3
    quietly k drain c3 --ignore-daemonsets --timeout 120s
    quietly etcd_on c3 move-leader "$(member_id c1)"
    until_true 60 "its member is removed" etcd_on c1 member remove "$(member_id c3)"
    machine_off c3
    until_true 60 "its Node is deleted" k delete node c3 --ignore-not-found
    until_true 30 "it is no longer listed" omits 10.98.7.3 system get configmap keelson-control-nodes -o jsonpath='{.data}'
    healthy c1
    new_machine_with_package c4 3
    add_machine c4 c3
    inspect c1 c2 c3
    healthy c1
}

run_steps create_first_machine update_cluster_objects grow_to_three replace_a_machine
