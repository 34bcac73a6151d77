#!/usr/bin/env bash
# Two machines with systemd: kubeadm init on one, kubeadm join on the other. Tokens and pins that must be refused; pods
# on both, traffic, Services and names; logs, exec and port-forward across; the joined machine's kubelet silent for a
# while, its power cut and back; the first machine shut down and back; kubeadm reset on both; the same machines once
# more, from configuration files, and with another pod network.
#   two.sh [BIN_DIR]      programs from BIN_DIR (default target/release)
# The machines are lived-in servers with a firewall, and their bridges drop pod addresses, unless KEELSON_PROFILES names
# other profiles. The steps of lived-in.sh run only with that profile.
# shellcheck disable=SC2016
export KEELSON_PROFILES=${KEELSON_PROFILES-ufw,cloud,lived-in}
. "$(dirname "$(realpath "$0")")/cluster.sh"
. "$here/lived-in.sh"
# Links on the disk take no memory.
programs=$work.programs
poll=0.2

create_machines() {
    local name
    machines_with_programs 'one two' keelson-local-storage cloud-controller-manager
    for name in one two; do
        import_image $name pause
        inventory $name > "$work/$name.before"
    done
}

ready_nodes() { k get nodes --no-headers | awk '$2 == "Ready"' | wc -l; }

control_plane_comes_up() {
    quietly machine one kubeadm init
    cp "$work/output" "$work/init.log"
    grep -qF 'Your Kubernetes control-plane has initialized successfully!' "$work/init.log"
    say "kubeadm init is done"
    use_admin_of one
    until_true 60 "the first node is Ready" equals 1 ready_nodes
    fails_with 'already a node (control node one)' machine one kubeadm init
}

secrets_are_private() {
    local open
    open=$(machine one find /etc/kubernetes /var/lib/kubelet/pki \( -name '*.key' -o -name '*.conf' -o -name 'kubelet-client-*.pem' \) -type f -perm /077)
    [ -z "$open" ] || { report_failure "others may read: $open"; return 1; }
    say "keys and kubeconfigs are private"
}

signatures() { k get configmap cluster-info -n kube-public -o jsonpath='{.data}'; }
unsigned() { local all; all=$(signatures) && ! grep -qF "jws-kubeconfig-${1%%.*}" <<< "$all"; }

tokens_are_managed() {
    local token
    read -r _ _ endpoint _ token _ pin <<< "$(machine one kubeadm token create --print-join-command)"
    join=(kubeadm join "$endpoint" --token "$token" --discovery-token-ca-cert-hash "$pin")
    known=$token
    shows 'system:bootstrappers:kubeadm:default-node-token' machine one kubeadm token list
    shows "$token" machine one kubeadm token list
    equals 23 machine one bash -c 'kubeadm token generate | tr -d "\n" | wc -c'
    gone=$(machine one kubeadm token create --description 'for nobody')
    shows 'for nobody' machine one kubeadm token list
    shows "bootstrap token \"${gone%%.*}\" deleted" machine one kubeadm token delete "$gone"
    short=$(machine one kubeadm token create --ttl 1s)
    fails_with 'already exists' machine one kubeadm token create "$known"
    say "tokens are made, listed and deleted"
}

# refused WHAT TEXT ARGUMENTS...: a join that must fail with a text and leave nothing behind.
refused() {
    fails_with "$2" machine two kubeadm join "$endpoint" "${@:3}"
    unchanged two "refused: $1"
}

wrong_tokens_are_refused() {
    refused "a wrong CA pin" "none of the public keys" --token "$known" \
        --discovery-token-ca-cert-hash sha256:0000000000000000000000000000000000000000000000000000000000000000
    refused "an unknown token" "could not find a JWS signature" --token zzzzzz.0123456789abcdef --discovery-token-ca-cert-hash "$pin"
    refused "a wrong secret" "failed to verify JWS signature" --token "${known%%.*}.0123456789abcdef" --discovery-token-ca-cert-hash "$pin"
    until_true 30 "a deleted token is no longer signed" unsigned "$gone"
    refused "a deleted token" "could not find a JWS signature" --token "$gone" --discovery-token-ca-cert-hash "$pin"
    until_true 60 "an expired token is no longer signed" unsigned "$short"
    refused "an expired token" "could not find a JWS signature" --token "$short" --discovery-token-ca-cert-hash "$pin"
}

machine_joins() {
    quietly machine two "${join[@]}"
    grep -qF 'This node has joined the cluster:' "$work/output"
    say "kubeadm join is done"
    until_true 60 "both nodes are Ready" equals 2 ready_nodes
    fails_with 'already a node (worker two)' machine two "${join[@]}"
}

addon_row() { machine one kubeadm addon list | grep "^$1 "; }

# Of the optional add-ons' programs, only those of local storage and the load balancer are installed.
addons_are_switched() {
    grep -qF 'skipping the ingress add-on' "$work/init.log"
    fails_with 'keelson-ingress is not installed' machine one kubeadm addon enable ingress
    until_true 60 "the default add-on runs on both machines" shows 2/2 addon_row local-storage
    machine one kubeadm addon disable local-storage
    fails_with NotFound k get storageclass local-path
    test ! -e "$work/two/etc/systemd/system/keelson-local-storage.service"
    machine one kubeadm addon enable local-storage
    until_true 60 "it runs again, as its own user" machine two pgrep -u keelson-local-storage
}

stopped_agent_shows_in_the_status() {
    until_true 60 "all components are healthy" machine one kubeadm status
    machine two systemctl stop keelson-agent
    fails_with Unknown machine one kubeadm status
    machine two systemctl start keelson-agent
    until_true 60 "the restarted agent reports again" machine one kubeadm status
}

pods_on() { k get pods -l "app=$2" --field-selector "spec.nodeName=$1,status.phase=Running" -o name; }
running_on() { pods_on "$1" "$2" | wc -l; }
ip_of() { k get "$1" -o jsonpath='{.status.podIP}'; }

pods_run_on_both() {
    k taint nodes one node-role.kubernetes.io/control-plane- > /dev/null
    k apply -f "$repo/deploy/sample/web.yaml" > /dev/null
    k patch service web -p '{"spec":{"type":"NodePort"}}' > /dev/null
    k scale deployment/web --replicas=4 > /dev/null
    k rollout status deployment/web --timeout=120s > /dev/null
    # These pods leave a lost node after two seconds instead of upstream's five minutes.
    k cordon one > /dev/null
    k apply -f "$here/quick.yaml" > /dev/null
    k rollout status deployment/quick --timeout=60s > /dev/null
    k uncordon one > /dev/null
    on_one=$(pods_on one web | sed -n 1p) on_two=$(pods_on two web | sed -n 1p)
    [[ -n $on_one && -n $on_two ]] || { report_failure "not on both machines: $(k get pods -o wide)"; return 1; }
    equals 2 running_on two quick
    say "pods run on both machines"
}

fetch_from() { k exec "$1" -- fetch "$2"; }
page='exec 3<>/dev/tcp/$0/$1; printf "GET / HTTP/1.0\r\n\r\n" >&3; cat <&3'
# From a machine itself, and from outside: neither has curl.
fetch_on() { machine "$1" timeout 3 bash -c "$page" "$2" "$3"; }
fetch_outside() { outside timeout 3 bash -c "$page" "$1" "$2"; }

traffic_flows() {
    local name address port
    until_true 30 "from the first machine's pod to the second's" equals "Hello from ${on_two#pod/}" fetch_from "$on_one" "$(ip_of "$on_two")"
    until_true 30 "from the second machine's pod to the first's" equals "Hello from ${on_one#pod/}" fetch_from "$on_two" "$(ip_of "$on_one")"
    address=$(k get service web -o jsonpath='{.spec.clusterIP}') port=$(k get service web -o jsonpath='{.spec.ports[0].nodePort}')
    for name in one two; do
        until_true 30 "the Service answers on machine $name" shows "Hello from web" fetch_on "$name" "$address" 80
    done
    for name in 1 2; do
        until_true 30 "its node port answers from outside at machine $name" shows "Hello from web" fetch_outside "10.98.7.$name" "$port"
    done
    for name in "$on_one" "$on_two"; do
        until_true 30 "its names resolve in $name" shows "Hello from web" fetch_from "$name" web.default.svc.cluster.local
        shows "Hello from web" fetch_from "$name" web
        # The other machine's endpoints too: every pod answers sooner or later.
        until_true 30 "it reaches the other machine's pods" shows "Hello from $([ "$name" = "$on_one" ] && echo "${on_two#pod/}" || echo "${on_one#pod/}")" fetch_from "$name" web
    done
}

streams_reach_the_joined_machine() {
    local forward
    equals "${on_two#pod/}" k exec "$on_two" -- hostname
    equals inside k exec -i "$on_two" -- cat <<< inside
    k exec "$on_two" -- sh -c 'echo told > /proc/1/fd/1'
    until_true 10 "logs come from the joined machine" equals told k logs "$on_two"
    k cp "$here/../../harness/inventory.sh" "${on_two#pod/}:/tmp/inventory.sh" > /dev/null
    k exec "$on_two" -- cat /tmp/inventory.sh | cmp - "$here/../../harness/inventory.sh"
    k port-forward "$on_two" :80 > "$work/forward" 2>&1 & forward=$!
    until_true 10 "port-forward listens" grep -q 'Forwarding from 127.0.0.1' "$work/forward"
    shows "Hello from ${on_two#pod/}" fetch_outside 127.0.0.1 "$(sed -n 's/Forwarding from 127.0.0.1:\([0-9]*\) .*/\1/p' "$work/forward")"
    kill $forward
    say "exec, cp and port-forward reach the joined machine"
}

component() { k get pod -n kube-system "$1" -o jsonpath="$2"; }

components_show_as_pods() {
    local forward count uid status='.status.containerStatuses[0]'
    k wait -n kube-system --for=condition=Ready --timeout=30s \
        pod/{etcd,kube-{apiserver,controller-manager,scheduler}}-one pod/{kube-proxy,coredns}-{one,two} > /dev/null
    test -n "$(k logs -n kube-system etcd-one --tail 1)"
    fails_with 'stands for the systemd unit' k exec -n kube-system etcd-one -- true
    k port-forward -n kube-system etcd-one :2381 > "$work/unit-forward" 2>&1 & forward=$!
    until_true 10 "port-forward listens" grep -q 'Forwarding from 127.0.0.1' "$work/unit-forward"
    shows HTTP/1. fetch_outside 127.0.0.1 "$(sed -n 's/Forwarding from 127.0.0.1:\([0-9]*\) .*/\1/p' "$work/unit-forward")"
    kill $forward
    count=$(component kube-proxy-two "{$status.restartCount}") uid=$(component kube-proxy-two '{.metadata.uid}')
    machine two systemctl kill --signal KILL kube-proxy
    until_true 30 "a unit's crash is a restart of its pod" equals "$((count + 1)) 137 true" \
        component kube-proxy-two "{$status.restartCount} {$status.lastState.terminated.exitCode} {$status.ready}"
    k logs -n kube-system kube-proxy-two --previous > /dev/null
    k delete pod -n kube-system kube-proxy-two --timeout=30s > /dev/null
    until_true 30 "a deleted component's pod returns" omits "$uid" component kube-proxy-two '{.metadata.uid}'
}

# The pods of short toleration, on the second machine.
quick_moves_to_two() {
    k cordon one > /dev/null
    k rollout restart deployment/quick > /dev/null
    k rollout status deployment/quick --timeout=60s > /dev/null
    k uncordon one > /dev/null
    # A rollout is complete while the old pods still terminate.
    until_true 30 "only the new pods run on the second machine" equals 2 running_on two quick
}

ready_addresses() { k get endpoints web -o jsonpath='{.subsets[*].addresses[*].ip}' | wc -w; }

condition_of_two() { k get node two -o jsonpath='{.status.conditions[?(@.type=="Ready")].status}'; }

# The agent also annotates the Lease, but too seldom for every run to meet it.
annotate_lease_and_show_condition() {
    k annotate lease two -n kube-node-lease --overwrite "example.com/time=$SECONDS" > /dev/null && condition_of_two
}

# A paused kubelet is silent while its pods run on, as one behind a network that is cut for a while.
node_is_silent_for_a_while() {
    machine two systemctl service-watchdogs no
    machine two bash -c 'kill -STOP $(pidof kubelet)'
    say "the second machine's kubelet is paused"
    poll=1 until_true 90 "its node is given up" equals Unknown annotate_lease_and_show_condition
    until_true 30 "the Service does without its pods" equals "$(running_on one web)" ready_addresses
    machine two bash -c 'kill -CONT $(pidof kubelet)'
    until_true 20 "the node is Ready as soon as it speaks again" equals True condition_of_two
    until_true 20 "the Service has its pods again" equals 4 ready_addresses
    # Those of short toleration left meanwhile.
    quick_moves_to_two
}

power_is_cut() {
    machine_off two
    say "the second machine's power is cut"
    until_true 90 "its node is not Ready" equals Unknown condition_of_two
    until_true 30 "it is tainted" shows NoExecute k get node two -o jsonpath='{.spec.taints[?(@.key=="node.kubernetes.io/unreachable")].effect}'
    until_true 60 "its pods of short toleration are replaced" equals 2 running_on one quick
    # Others tolerate a lost node for five minutes; the operator need not wait.
    k delete node two > /dev/null
}

certificates_are_renewed() {
    local before after
    shows 'RESIDUAL TIME' machine one kubeadm certs check-expiration
    before=$(machine one sha256sum /etc/kubernetes/pki/apiserver.crt /etc/kubernetes/admin.conf)
    shows 'certificate for serving the Kubernetes API renewed' machine one kubeadm certs renew all
    after=$(machine one sha256sum /etc/kubernetes/pki/apiserver.crt /etc/kubernetes/admin.conf)
    [ "$before" != "$after" ] || { report_failure "no certificate was renewed"; return 1; }
    use_admin_of one
    until_true 30 "certificates are renewed, and used" shows one k get node one
    until_true 120 "all pods of the removed node are replaced" equals 4 running_on one web
}

reaches_second_machine() { equals "Hello from ${on_two#pod/}" fetch_from "$(pods_on one web | sed -n 1p)" "$(ip_of "$on_two")"; }

machine_comes_back() {
    machine_boot two
    say "the second machine is switched on"
    until_true 60 "it is Ready by itself" equals 2 ready_nodes
    quick_moves_to_two
    on_two=$(pods_on two quick | sed -n 1p)
    until_true 30 "its pods answer again" reaches_second_machine
}

control_plane_reboots() {
    local address
    address=$(ip_of "$on_two")
    machine_shutdown one
    say "the first machine is shut down"
    shows "Hello from ${on_two#pod/}" fetch_on two "$address" 80
    machine_boot one
    until_true 60 "its API server is back" equals ok k get --raw /readyz
    until_true 60 "both nodes are Ready" equals 2 ready_nodes
    k rollout status deployment/web --timeout=60s > /dev/null
    say "its pods are available"
    until_true 60 "they answer on the other machine" shows "Hello from web" fetch_on two "$(k get service web -o jsonpath='{.spec.clusterIP}')" 80
    until_true 60 "they reach the other machine's pods" reaches_second_machine
}

# Machines that were reset make a cluster again, this time from files.
cluster_is_made_from_files() {
    cp "$here/init.yaml" "$work/one/root/init.yaml"
    cp "$here/join.yaml" "$work/two/root/join.yaml"
    equals ok machine one kubeadm config validate --config /root/init.yaml
    form_cluster one --config /root/init.yaml
    quietly machine two kubeadm join --config /root/join.yaml
    until_true 60 "machines that were reset are a cluster again" equals 2 ready_nodes
    equals "17 17" k get nodes -o jsonpath='{.items[*].status.capacity.pods}'
    equals file k get node one -o jsonpath='{.metadata.labels.made-by}'
    shows node-monitor-grace-period=20s machine one bash -c 'tr "\0" "\n" < /proc/$(pidof kube-controller-manager)/cmdline'
}

# The replacement is the ptp plugin with static routes between the nodes.
pod_network_is_replaced() {
    local name own=0 conflist=etc/cni/net.d/20-other.conflist
    # Such routes need a network that carries pod addresses.
    outside nft flush ruleset bridge
    form_cluster one --token abcdef.0123456789abcdef --addons none --skip-phases addon/network --pod-network-cidr 10.250.0.0/16
    quietly machine two kubeadm join --config /root/join.yaml
    until_true 60 "pods can be created" k get serviceaccount default
    equals 0 ready_nodes
    k run early --image keelson.local/web:1 --overrides '{"spec": {"nodeName": "two"}}' > /dev/null
    until_true 60 "a pod waits for the network" shows NetworkNotReady k events --for pod/early
    until_true 10 "the kubelet logs why" shows NetworkNotReady machine two journalctl -u kubelet
    for name in one two; do
        test ! -e "$work/$name/etc/systemd/system/keelson-network.service"
        test ! -e "$work/$name/etc/cni/net.d/10-keelson.conflist"
        own=$((own + 1))
        mkdir -p "$work/$name/${conflist%/*}"
        jq -n --arg subnet "10.250.$own.0/24" '{cniVersion: "1.0.0", name: "other", plugins: [{type: "ptp",
            ipam: {type: "host-local", subnet: $subnet, routes: [{dst: "0.0.0.0/0"}]}}]}' > "$work/$name/$conflist"
        machine $name ip route add "10.250.$((3 - own)).0/24" via "10.98.7.$((3 - own))"
        k run "on-$name" --image keelson.local/web:1 --overrides "{\"spec\": {\"nodeName\": \"$name\"}}" > /dev/null
    done
    until_true 60 "another pod network makes both nodes Ready" equals 2 ready_nodes
    k expose pod on-two --port 80 > /dev/null
    until_true 60 "its pods reach a Service on the other node by name" equals "Hello from on-two" fetch_from on-one on-two
    until_true 60 "the waiting pod gets an address of that network" shows 10.250.2. ip_of pod/early
    until_true 120 "DNS pods replace the nodes' endpoints" equals endpointslice-controller.k8s.io k get endpointslices \
        -n kube-system -l kubernetes.io/service-name=kube-dns \
        -o 'jsonpath={.items[*].metadata.labels.endpointslice\.kubernetes\.io/managed-by}'
    until_true 60 "the DNS pods resolve names" equals "Hello from on-two" fetch_from on-one on-two
}

machines_are_reset() {
    local name
    for name in two one; do
        quietly machine $name kubeadm reset --force
        unchanged $name "kubeadm reset left nothing on machine $name"
    done
}

lived_in_steps=() slow_pull_step=''
if has_profile lived-in; then
    lived_in_steps=(host_network_pods_resolve_services pods_reach_their_servers_name unknown_names_get_nxdomain
        load_balancer_answers_outside load_balancer_leaves_ssh_alone)
    slow_pull_step=cancelled_pull_keeps_imported_images
fi

run_steps create_machines control_plane_comes_up secrets_are_private tokens_are_managed wrong_tokens_are_refused \
    machine_joins addons_are_switched stopped_agent_shows_in_the_status pods_run_on_both traffic_flows \
    "${lived_in_steps[@]}" "$slow_pull_step" streams_reach_the_joined_machine components_show_as_pods \
    node_is_silent_for_a_while power_is_cut certificates_are_renewed machine_comes_back control_plane_reboots \
    "${lived_in_steps[@]}" machines_are_reset cluster_is_made_from_files machines_are_reset pod_network_is_replaced
