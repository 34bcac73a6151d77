# shellcheck shell=bash disable=SC2154,SC2016
# The steps of two.sh for the profile lived-in; sourced, not run.
# Each needs only the cluster of pods_run_on_both, and can be repeated.
. "$here/manual.sh"
declare -A public=([one]=203.0.113.1 [two]=203.0.113.2)
slow_repository=registry.example.test/app

start_clients() { quietly k apply -f "$here/lived-in.yaml"; }

# in_client NODE APP COMMAND...
in_client() { k exec "$(pods_on "$1" "$2" | sed -n 1p)" -- "${@:3}"; }

# addresses_of NAME NODE APP: the distinct results of many lookups, because each may go to another node's DNS server.
addresses_of() {
    in_client "$2" "$3" sh -c 'for _ in $(seq 50); do getent ahostsv4 "$0" || { echo failed; break; }; done' "$1" |
        cut -d' ' -f1 | sort -u
}

allow_ssh() { ! has_profile ufw || quietly machine "$1" ufw allow 22/tcp; }
ssh_greeting() { outside timeout 3 bash -c 'head -n 1 < "/dev/tcp/$0/22"' "$1"; }

host_network_pods_resolve_services() {
    local name address
    start_clients
    address=$(k get service web -o jsonpath='{.spec.clusterIP}')
    for name in one two; do
        until_true 60 "a pod on the network of machine $name resolves a Service" \
            equals "$address" addresses_of web $name host-client
        # Masquerading gives such a query the public address if that is on the first interface, which here it is not.
        equals "$address" machine $name dig +short -b "${public[$name]}" "@10.98.7.${public[$name]##*.}" web.default.svc.cluster.local
    done
}

pods_reach_their_servers_name() {
    local name
    start_clients
    for name in one two; do
        allow_ssh $name
        shows 127.0.1.1 machine $name getent ahostsv4 $name.example.test
        until_true 60 "a pod on $name resolves its server's name to the public address" \
            equals "${public[$name]}" addresses_of $name.example.test $name client
        until_true 30 "it reaches the server's SSH port there" shows SSH-2.0 \
            in_client $name client sh -c 'echo | nc -w 3 "$0" 22 | head -n 1' "${public[$name]}"
    done
}

# A resolver's last try for a Service that does not exist is the bare name.
unknown_names_get_nxdomain() {
    local name
    start_clients
    for name in one two; do
        until_true 60 "an unknown short name gets NXDOMAIN on $name" \
            fails_with NXDOMAIN in_client $name client nslookup -type=a missing.
    done
}

# load_balancer NAME PORT: a Service for the sample's pods.
load_balancer() {
    quietly k apply -f - << END
apiVersion: v1
kind: Service
metadata: {name: $1}
spec: {type: LoadBalancer, selector: {app: web}, ports: [{port: $2, targetPort: 80}]}
END
}

load_balancer_addresses() { k get service "$1" -o jsonpath='{.status.loadBalancer.ingress[*].ip}'; }
has_load_balancer_address() { load_balancer_addresses "$1" | grep .; }

load_balancer_answers_outside() {
    local name
    start_clients
    load_balancer public 8080
    until_true 60 "a LoadBalancer Service without a pool has an address" has_load_balancer_address public
    for name in one two; do
        until_true 60 "it answers on its own port at the public address of $name" \
            shows "Hello from web" fetch_outside "${public[$name]}" 8080
        until_true 30 "a pod reaches it by its server's name" \
            shows "Hello from web" in_client $name client fetch $name.example.test:8080
    done
}

load_balancer_leaves_ssh_alone() {
    local name
    load_balancer on-ssh-port 22
    until_true 60 "an event says that port 22 is taken" port_22_is_reported
    equals '' load_balancer_addresses on-ssh-port
    for name in one two; do
        allow_ssh $name
        shows SSH-2.0 ssh_greeting "${public[$name]}"
    done
    say "the Service stays pending, and SSH answers"
}

port_22_is_reported() {
    k get events --field-selector involvedObject.name=on-ssh-port,type=Warning -o jsonpath='{.items[*].message}' | grep -w 22
}

# run_on_two NAME TAG POLICY [SPEC]: SPEC has further fields, and ends in a comma.
run_on_two() {
    quietly k run "$1" --image "$slow_repository:$2" --image-pull-policy "$3" \
        --overrides "{\"spec\": {${4:-} \"nodeName\": \"two\", \"terminationGracePeriodSeconds\": 1}}"
}

imported_image_runs() {
    run_on_two "$1" imported Never
    until_true 60 "the imported image runs $1" equals Running k get pod "$1" -o jsonpath='{.status.phase}'
    quietly k delete pod "$1" --wait=false
}

cancelled_pull_keeps_imported_images() {
    own_image "$work/images/web.tar" $slow_repository:imported | quietly machine two ctr -n k8s.io images import -
    imported_image_runs before-the-pull
    quietly k create secret docker-registry slow --docker-server ${slow_repository%/*} --docker-username user \
        --docker-password secret
    run_on_two pulling private IfNotPresent '"imagePullSecrets": [{"name": "slow"}],'
    until_true 60 "a private pull waits for the registry" grep /v2/app/manifests/private "$work/provider/requests"
    quietly k delete pod pulling --timeout=60s
    imported_image_runs after-the-pull
    quietly k delete secret slow
}
