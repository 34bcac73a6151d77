# shellcheck shell=bash disable=SC2154
# The steps of run.sh; sourced, not run.
control=kind-control-plane

k() { kubectl "$@"; }

# create_cluster [FIELDS]: the fields are those of kind's configuration.
create_cluster() {
    printf 'apiVersion: kind.x-k8s.io/v1alpha4\nkind: Cluster\n%s\n' "${1:-}" > "$work/cluster.yaml"
    "$KIND" create cluster --image "$image" --config "$work/cluster.yaml" --retain > "$work/kind.log" 2>&1 ||
        { tail -40 "$work/kind.log"; return 1; }
    say "kind has created the cluster"
}

load_web() { "$KIND" load image-archive "$kept/images/web.tar" 2> /dev/null; }

# run_pod NAME [SPEC]
run_pod() {
    until_true 30 "$1 is created" k run "$1" --image keelson.local/web:1 --overrides "{\"spec\": {${2:-}}}"
    k wait --for=condition=Ready --timeout=90s "pod/$1" > /dev/null
    say "$1 is ready"
}

fetch() { curl --silent --show-error --fail --max-time 3 "$@"; }

# reaches POD SERVICE
reaches() { until_true 90 "$1 reaches $2 by name" shows "Hello from $2" k exec "$1" -- fetch "$2"; }

is_healthy() { until_true 120 "kubeadm reports a healthy cluster" on "$1" kubeadm status; }

shop_answers() { until_true 120 "$1" equals stored fetch -H 'Host: shop.test' 127.0.0.1:8080/order; }

# shop_limit V2_FILE V1_FILE
shop_limit() { k exec deployment/shop -- sh -c "cd /sys/fs/cgroup && cut -d' ' -f1 $1 2> /dev/null || cat $2"; }

shop_is_measured() {
    k get --raw "/api/v1/nodes/$1/proxy/stats/summary" | jq -e '.node.memory.workingSetBytes > 0 and
        any(.pods[]; (.podRef.name | startswith("shop-")) and .memory.workingSetBytes > 0 and .cpu.usageCoreNanoSeconds > 0)'
}

# run_shop NODE: an application with limits and a claim, behind an Ingress.
run_shop() {
    on $control kubeadm addon enable ingress > /dev/null
    sed "s/@NODE@/$1/" "$here/application.yaml" | k apply -f - > /dev/null
    k rollout status deployment/shop --timeout=120s > /dev/null
    equals 'standard Bound' k get pvc shop -o jsonpath='{.spec.storageClassName} {.status.phase}'
    equals $((64 << 20)) shop_limit memory.max memory/memory.limit_in_bytes
    equals 50000 shop_limit cpu.max cpu/cpu.cfs_quota_us
    until_true 60 "a pod has its limits, and its use is measured" shop_is_measured "$1"
    k exec deployment/shop -- sh -c 'echo stored > /www/order'
    shop_answers "a mapped port leads through the Ingress to the claim"
}

# shop_survives_restart NODE...
shop_survives_restart() {
    $engine stop --time 30 "$@" > /dev/null
    say "the containers have stopped"
    $engine start "$@" > /dev/null
    shop_answers "the application is back after the restart"
    is_healthy $control
}

one_node() {
    local began=${EPOCHREALTIME/./} file
    create_cluster 'nodes: [{role: control-plane, extraPortMappings: [{containerPort: 80, hostPort: 8080}]}]'
    load_web
    run_pod web
    say "from the command to a ready pod took $(((${EPOCHREALTIME/./} - began) / 1000)) ms"
    k expose pod web --port 80 > /dev/null
    reaches web web
    is_healthy $control
    equals standard k get storageclass -o \
        jsonpath='{.items[?(@.metadata.annotations.storageclass\.kubernetes\.io/is-default-class=="true")].metadata.name}'
    shows containerd://2. k get nodes -o wide
    fails_with NotFound k get apiservice v1beta1.metrics.k8s.io
    equals '' on $control systemctl --failed --no-legend

    "$KIND" export logs "$work/logs" > /dev/null
    for file in kubelet.log containerd.log journal.log images.log; do test -s "$work/logs/$control/$file"; done
    shows default_web_ ls "$work/logs/$control/pods"
    say "kind exports the logs"

    run_shop $control
    shop_survives_restart $control
}

three_nodes() {
    create_cluster 'nodes: [{role: control-plane}, {role: worker, extraPortMappings: [{containerPort: 80, hostPort: 8080}]}, {role: worker}]'
    load_web
    equals 3 jq '[.items[].status.nodeInfo.systemUUID] | unique | length' <(k get nodes -o json)
    # The mapped port is on the other worker.
    run_shop kind-worker2
    k delete pod -l app=shop > /dev/null
    shop_answers "the data outlives the pod"
    shop_survives_restart $control kind-worker kind-worker2
}

configured() {
    mkdir "$work/mounted" && echo outside > "$work/mounted/file"
    create_cluster "$(sed "s|@MOUNTED@|$work/mounted|" "$here/configured.yaml")"
    load_web
    run_pod web
    k create service nodeport web --tcp 80 --node-port 30080 > /dev/null
    k label pod web app=web > /dev/null
    until_true 60 "a mapped port reaches a NodePort" equals 'Hello from web' fetch 127.0.0.1:8080
    equals outside on $control cat /mnt/mounted/file
    equals '77 patched' k get node $control -o jsonpath='{.status.capacity.pods} {.metadata.labels.made}'
    shows event-ttl=7m on $control systemctl cat kube-apiserver
    # The running daemon logs its configuration.
    on $control journalctl -u containerd | grep 'maxContainerLog[A-Za-z]*Size[\":]*7777' > /dev/null
    shows 'search corp.test' on $control cat /etc/resolv.conf
    say "mounts and patches have their effect"
}

# start_registry: a container named kind-registry in kind's network, which holds web:1.
start_registry() {
    echo '{version: 0.1, storage: {inmemory: {}}, http: {addr: ":5000"}}' > "$work/registry.yaml"
    $engine run --detach --name kind-registry --network kind --volume "$REGISTRY:/registry:ro" \
        --volume "$work/registry.yaml:/registry.yaml:ro" --entrypoint /registry "$image" serve /registry.yaml > /dev/null
    $engine exec --interactive $control ctr --namespace push images import --no-unpack - < "$kept/images/web.tar" > /dev/null
    until_true 60 "the registry has an image" \
        on $control ctr --namespace push images push --plain-http kind-registry:5000/web:1 keelson.local/web:1
}

# pull_from_local_registry [PATCH]: creates a cluster with that patch for containerd, and follows kind's recipe.
pull_from_local_registry() {
    create_cluster "${1:+containerdConfigPatches: [$(jq -n --arg patch "$1" '$patch')]}"
    start_registry
    [[ ${1:-} = *mirrors* ]] || echo '[host."http://kind-registry:5000"]' |
        $engine exec --interactive $control install -D -m 644 /dev/stdin /etc/containerd/certs.d/localhost:5001/hosts.toml
    until_true 30 "a pod is created" k run pulled --image localhost:5001/web:1 --image-pull-policy Always
    k wait --for=condition=Ready --timeout=90s pod/pulled > /dev/null
    say "it runs an image from the local registry"
    remove_containers
}

# Today's recipe has no patch. Its two predecessors set config_path, and a mirror.
local_registry() {
    local table='plugins."io.containerd.grpc.v1.cri".registry'
    pull_from_local_registry
    pull_from_local_registry "[$table]"$'\nconfig_path = "/etc/containerd/certs.d"'
    pull_from_local_registry "[$table.mirrors.\"localhost:5001\"]"$'\nendpoint = ["http://kind-registry:5000"]'
}

ptp_configuration() {
    jq -n '{cniVersion: "1.0.0", name: "other", plugins: [{type: "ptp",
        ipam: {type: "host-local", subnet: "10.244.0.0/24", routes: [{dst: "0.0.0.0/0"}]}}]}'
}

without_network() {
    create_cluster 'networking: {disableDefaultCNI: true}'
    load_web
    equals False k get node $control -o jsonpath='{.status.conditions[-1].status}'
    on $control test ! -e /etc/systemd/system/keelson-network.service
    ptp_configuration | $engine exec --interactive $control install -D -m 644 /dev/stdin /etc/cni/net.d/20-other.conflist
    run_pod web
    k expose pod web --port 80 > /dev/null
    reaches web web
}

node_has_address() { equals "$(address_of "$1")" k get node "$1" -o jsonpath='{.status.addresses[?(@.type=="InternalIP")].address}'; }

# restart_elsewhere NETWORK NODE...: starts the nodes in this order, while other containers hold their addresses.
restart_elsewhere() {
    local node
    local -A old
    for node in "${@:2}"; do old[$node]=$(address_of "$node"); done
    $engine stop --time 30 "${@:2}" > /dev/null
    say "the containers have stopped"
    for node in "${@:2}"; do $engine run --detach --network "$1" --stop-signal KILL --entrypoint sleep "$image" infinity > /dev/null; done
    for node in "${@:2}"; do
        $engine start "$node" > /dev/null
        [ "$(address_of "$node")" != "${old[$node]}" ] || { echo "$node has kept its address" >&2; return 1; }
    done
    for node in "${@:2}"; do until_true 120 "$node has its new address" node_has_address "$node"; done
}

restart() {
    create_cluster 'nodes: [{role: control-plane}, {role: worker}]'
    load_web
    run_pod client "\"nodeName\": \"$control\""
    run_pod web '"nodeName": "kind-worker"'
    k expose pod web --port 80 > /dev/null
    restart_elsewhere kind kind-worker $control
    reaches client web
    is_healthy $control
}

lone_container() {
    fails_with 'add --privileged' "$engine" run --rm "$image"
    $engine network inspect lone > /dev/null 2>&1 || $engine network create lone > /dev/null
    $engine run --detach --privileged --name lone --hostname lone --network lone --publish 127.0.0.1:7443:6443 "$image" > /dev/null
    on lone kubeconfig https://127.0.0.1:7443 > "$KUBECONFIG" || { $engine logs lone; return 1; }
    say "the container hands out its kubeconfig"
    $engine exec --interactive lone ctr --namespace k8s.io images import - < "$kept/images/web.tar" > /dev/null
    run_pod web
    k expose pod web --port 80 > /dev/null
    reaches web web
    run_pod outer '"dnsPolicy": "Default"'
    until_true 30 "a pod reaches the engine's resolver" shows "$(address_of lone)" k exec outer -- getent ahostsv4 lone
    shows 'kubeconfig > kubeconfig' "$engine" logs lone
    omits AppArmor "$engine" logs lone
    restart_elsewhere lone lone
    reaches web web
    is_healthy lone
}
