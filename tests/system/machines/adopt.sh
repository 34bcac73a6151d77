#!/usr/bin/env bash
# Upstream's kubeadm makes three control nodes and a worker. Under load they are adopted halfway, rolled back, adopted
# again and moved to kube-store. Commands are interrupted on the way. The machines' files take up to 12 GiB of memory.
#   adopt.sh [--small] [BIN_DIR]      default target/release
# --small has one control node and the systemd cgroup driver. Its second adoption starts from kube-proxy's nftables mode.
# shellcheck disable=SC2016
suite=adopt joining=(c2 c3) driver=cgroupfs
if [ "${1:-}" = --small ]; then
    suite=adopt-small joining=() driver=systemd
    shift
fi
. "$(dirname "$(realpath "$0")")/cluster.sh"
. "$here/upstream.sh"
write_server=10.96.0.1
controls=(c1 "${joining[@]}") nodes=(c1 "${joining[@]}" w1)
ours=/usr/local/bin/unpacked/usr/lib/keelson/bin/kubeadm manifests=etc/kubernetes/manifests

helm() { HOME=$work outside "$reference/helm" --kubeconfig "$work/admin.conf" "$@"; }
all_ready() { until_true 300 "all pods are ready" k wait --for=condition=Ready pods --all -A --field-selector status.phase!=Succeeded --timeout=10s; }

# interrupt NAME TEXT ARGUMENT...: kills an adopt command when it prints the text.
interrupt() {
    machine "$1" sh -c 'echo $$ > /run/adopt.pid; exec "$@"' - $ours adopt "${@:3}" --yes |
        { grep -q -m 1 "$2" && machine "$1" sh -c 'kill -KILL $(cat /run/adopt.pid)' && touch "$work/interrupted"; } || true
    rm "$work/interrupted"
}

unpack_tarball() {
    mkdir "$programs/unpacked"
    tar -xf "$programs"/packages/*.tar -C "$programs/unpacked" --strip-components=1
    rm "$programs"/packages/*.tar
}

make_machines() {
    local name number=0
    prepare all
    mount -o remount,size=12g "$work"
    unpack_tarball
    build_upstream
    for name in "${nodes[@]}"; do
        upstream_machine "$name" $((++number))
        bridge_network "$name" $number
        [ $driver = cgroupfs ] || use_systemd_cgroups "$name"
        echo "{apiVersion: apiserver.config.k8s.io/v1, kind: EncryptionConfiguration, resources: [{resources: [secrets],
            providers: [{aescbc: {keys: [{name: a, secret: $(printf '%032d' 1 | base64)}]}}]}]}" | sed '1i ---' |
            install -D -m 600 /dev/stdin "$work/$name/etc/keys/encryption.yaml"
    done
    rm -r "$work/images"
}

make_upstream_cluster() {
    local name
    init_upstream '' --upload-certs
    quietly k patch configmap -n kube-system coredns \
        -p '{"data": {"Corefile": ".:53 {\n health\n ready\n rewrite name shop.test web.default.svc.cluster.local\n kubernetes cluster.local\n}\n"}}'
    quietly k delete pods -n kube-system -l k8s-app=kube-dns --wait=false
    for name in "${joining[@]}"; do
        quietly join_control "$name" 10.98.7.1 --skip-phases preflight
        quietly k taint node "$name" node-role.kubernetes.io/control-plane-
    done
    quietly join w1 10.98.7.1 --skip-phases preflight
}

# What operators change on the nodes, of which kubeadm-config knows nothing.
edit_by_hand() {
    local number
    for number in "${controls[@]#c}"; do
        sed "s/127.0.0.1/10.98.7.$number/" "$work/c$number/$manifests/kube-scheduler.yaml" > "$work/edited"
        cat "$work/edited" > "$work/c$number/$manifests/kube-scheduler.yaml"
    done
    echo 'maxPods: 77' >> "$work/w1/var/lib/kubelet/config.yaml"
    k run static --image keelson.local/web:1 --dry-run=client -o yaml | install -D -m 600 /dev/stdin "$work/w1/$manifests/static.yaml"
    machine w1 systemctl restart kubelet
}

deploy_workloads() {
    local name
    sed 's/replicas: 3/replicas: 4/; s/^\( *\)periodSeconds:.*/&\n\1timeoutSeconds: 10/' "$repo/deploy/sample/web.yaml" | quietly k apply -f -
    quietly k apply -f "$here/writer.yaml"
    quietly k apply -f - <<< '{"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": "agent"}, "spec": {"selector": {"matchLabels": {"app": "agent"}},
        "template": {"metadata": {"labels": {"app": "agent"}}, "spec": {"containers": [{"name": "main", "image": "keelson.local/web:1"}]}}}}'
    quietly k create job once --image keelson.local/web:1 -- true
    for name in c1 w1; do
        quietly helm install "db-$name" "$here/adopt/chart" --set "node=$name,text=first-secret" --wait
        k exec "db-$name-0" -c main -- sh -c 'echo kept | tee /data/file /part/file > /memory/file'
    done
    all_ready
}

# The processes of all sandboxes and containers, except those of upstream's components.
workload_containers() {
    local name
    for name in "${nodes[@]}"; do
        containers "$name" | grep RUNNING |
            grep -vFf <(machine "$name" ctr -n k8s.io containers list -q 'labels."io.kubernetes.pod.name"~="^(kube|etcd)-"') | tr -s ' '
    done
}

objects() {
    k get "$(cat "$work/resources")" -A -o json 2> /dev/null | jq -r -f "$here/adopt/objects.jq" | sort
}

kept_files() {
    (cd "$work" && sha256sum [cw]?/etc/kubernetes/pki/{*ca.crt,*.key,etcd/ca.crt,etcd/*.key} [cw]?/etc/kubernetes/{*admin,controller-manager,scheduler}.conf \
        [cw]?/etc/cni/net.d/*)
}

# The API server's certificate keeps the names that it gains, and kubelet.conf is formatted anew.
node_files() {
    (cd "$work" && find [cw]?/{etc/kubernetes,etc/systemd/system,opt,var/lib/kubelet/config.yaml} -type f -printf '%p %U %m\n' \
        ! -name apiserver.crt ! -name kubelet.conf -exec sha256sum {} + && grep server: [cw]?/etc/kubernetes/kubelet.conf | tr -d '" ') | sort
}

record_state() {
    k api-resources --verbs watch -o name | grep -v '^events\|^leases\|^mutatingadmission' | paste -sd, > "$work/resources"
    objects > "$work/objects"
    workload_containers > "$work/containers"
    kept_files > "$work/kept"
    node_files > "$work/files"
    say "$(cut -d' ' -f1 "$work/objects" | uniq | wc -l) objects, $(wc -l < "$work/containers") sandboxes and containers"
}

# changed_objects STAGE: the differences that expected-changes.txt does not list for it.
changed_objects() {
    objects > "$work/objects.now"
    diff "$work/objects" "$work/objects.now" | grep '^[<>]' |
        grep -vEf <(sed -En "s/^(always|[a-z,]*$1[a-z,]*) +/^/p" "$here/adopt/expected-changes.txt") || true
}

# undisturbed STAGE
undisturbed() {
    local name
    all_ready
    end_load
    same "no workload container was restarted" "$work/containers" <(workload_containers)
    for name in c1 w1; do
        equals $'kept\nkept\nkept\nfirst-secret' k exec "db-$name-0" -c main -- cat /data/file /part/file /memory/file /secret/text
    done
    shows "Hello from web" k exec static-w1 -- fetch shop.test.
    equals 77 k get node w1 -o jsonpath='{.status.capacity.pods}'
    until_true 30 "the objects are unchanged" equals "" changed_objects "$1"
}

plan_names_blockers() {
    local expected
    fails_with 'adopt the control nodes first' adopt w1 plan
    quietly k create -f "$here/adopt/blockers.yaml"
    echo 'memoryManagerPolicy: Static' >> "$work/c1/var/lib/kubelet/config.yaml"
    ! adopt c1 apply --yes > "$work/plan" 2>&1 || return
    sed -i '$d' "$work/c1/var/lib/kubelet/config.yaml"
    quietly k delete -f "$here/adopt/blockers.yaml"
    for expected in 'fibre uses fc' 'bindings/beta exists' memoryManagerPolicy 'gate MutatingAdmissionPolicy has no effect' 'of the Corefile: rewrite'; do
        shows "$expected" cat "$work/plan"
    done
    adopt c1 plan
    same "no file has changed" "$work/files" <(node_files)
    same "no object has changed" "$work/objects" <(objects)
}

adopt_halfway() {
    start_load w1
    interrupt c1 'Restarting kube-apiserver' apply
    timed "adoption of c1" adopt c1 apply --yes
    fails_with 'c2 is not adopted yet' adopt w1 plan
    timed "adoption of w1" adopt w1 apply --yes --ignore-preflight-errors ControlNodesFirst
    fails_with 'not adopted yet: c2, c3' adopt c1 finish --yes
    fails_with 'adoption is not finished' machine c1 $ours upgrade apply --yes
    undisturbed adopted
}

failed_adoption_is_undone() {
    local drop_ins=$work/c2/etc/systemd/system/kube-scheduler.service.d
    start_load w1
    printf '[Service]\nRestartSec=5\nExecStartPre=false\n' | install -D -m 644 /dev/stdin "$drop_ins/fail.conf"
    fails_with 'was rolled back: kube-scheduler is not healthy' adopt c2 apply --yes --health-timeout 45s
    rm -r "$drop_ins"
    stop_load
}

roll_back() {
    start_load w1
    interrupt w1 "Waiting for upstream's kube-proxy" rollback
    timed "rollback of w1" adopt w1 rollback --yes
    timed "rollback of c1" adopt c1 rollback --yes
    quietly k rollout status -n kube-system daemonset/kube-proxy --timeout=120s
    same "the nodes' files are as before" "$work/files" <(node_files)
    undisturbed rolledback
}

# Not before the rollback, which restarts upstream's kube-proxy: in this mode and image, that empties its map of Services.
switch_to_nftables() {
    k get configmap -n kube-system kube-proxy -o yaml | sed 's/mode: ""/mode: nftables/' | quietly k replace -f -
    quietly k rollout restart -n kube-system daemonset/kube-proxy
    quietly k rollout status -n kube-system daemonset/kube-proxy --timeout=120s
    until_true 60 "upstream's kube-proxy uses nftables" machine w1 nft list map ip kube-proxy service-ips
}

adopt_all() {
    local name etcd
    etcd=$(machine c1 pidof etcd)
    start_load w1
    for name in "${nodes[@]}"; do
        timed "adoption of $name" adopt "$name" apply --yes
        omits KUBE-S machine "$name" iptables-save
        omits rollback machine "$name" nft list tables
    done
    equals "$etcd" machine c1 pidof etcd
    shows "10.98.7.${#controls[@]}:10259" machine "${controls[-1]}" ss -ltn
    until_true 120 "the status asks for the last step" shows "run 'kubeadm adopt finish'" machine c1 $ours status
    same "keys, kubeconfigs and the pod network are kept" "$work/kept" <(kept_files)
    undisturbed adopted
}

move_to_kube_store() {
    start_load w1
    interrupt "${controls[-1]}" 'Stopping the API' finish
    fails_with 'too late' adopt c1 rollback --yes
    [ ${#joining[@]} = 0 ] || fails_with "finish' on c3" adopt c2 finish --yes
    adopt "${controls[-1]}" finish --yes
    undisturbed finished
    machine c1 $ours backup /root/backup.tar
    shows k8s:enc:aescbc grep -aom 1 k8s:enc:aescbc "$work/c1/root/backup.tar"
    absent grep -q 'first-secret.*Opaque\|Zmlyc3Qtc2VjcmV0' "$work/c1/root/backup.tar"
}

kubelet_runs() { equals $'enabled\nactive' machine "$1" sh -c 'systemctl is-enabled kubelet && systemctl is-active kubelet'; }

replace_packages() {
    local name
    rm -r "$programs/unpacked"
    start_load w1
    for name in "${nodes[@]}"; do
        quietly machine "$name" sh -c 'apt-get install -y /usr/local/bin/packages/*.deb'
        until_true 30 "the package has started the kubelet" kubelet_runs "$name"
        quietly machine "$name" kubeadm upgrade node
        kubelet_runs "$name"
    done
    undisturbed finished
    equals ${#controls[@]} voters c1
}

works_as_a_keelson_cluster() {
    local uid
    quietly helm upgrade db-w1 "$here/adopt/chart" --set node=w1,text=second-secret
    until_true 60 "an adopted volume is updated" equals second-secret k exec db-w1-0 -c main -- cat /secret/text
    uid=$(k get pod db-w1-0 -o jsonpath='{.metadata.uid}')
    quietly k delete pod db-w1-0
    until_true 120 "an adopted pod's directory and cgroups are removed" equals "" machine w1 find /var/lib/kubelet/pods /sys/fs/cgroup -name "*${uid//-/?}*"
    until_true 120 "its successor has the data" equals kept k exec db-w1-0 -c main -- cat /data/file
    machine_power_cycle "${controls[-1]}"
    healthy "${controls[-1]}"
    new_pod_works
}

first_attempt=(plan_names_blockers adopt_halfway failed_adoption_is_undone roll_back)
[ ${#joining[@]} != 0 ] || first_attempt=(adopt_all roll_back switch_to_nftables)
run_steps make_machines make_upstream_cluster edit_by_hand deploy_workloads record_state "${first_attempt[@]}" \
    record_state adopt_all move_to_kube_store replace_packages works_as_a_keelson_cluster
