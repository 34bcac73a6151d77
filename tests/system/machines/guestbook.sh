#!/usr/bin/env bash
# The tutorial's guestbook on three machines with the default add-ons, used by an outside client over TLS at a load
# balancer address: autoscaling, a rolling update under load, persistence, and power cuts of the announcing node.
#   guestbook.sh [BIN_DIR]      programs from BIN_DIR (default target/release)
. "$(dirname "$(realpath "$0")")/cluster.sh"
address=10.98.7.200
entry='<li>Hello &lt;b> &amp; café</li>'

client() { outside curl --noproxy '*' --silent --show-error --max-time 20 --cacert "$work/tls.crt" --resolve "guestbook.test:443:$address" "$@"; }
page() { client --fail "$@" https://guestbook.test/; }
replicas() { k get deployment guestbook -o jsonpath='{.status.readyReplicas}'; }

create_cluster() {
    machines_with_package g1 g2 g3
    form_cluster 'g1 g2 g3' --token $token
    healthy g1
}

deploy_guestbook() {
    quietly k create configmap -n kube-system keelson-load-balancer --from-literal=default=$address-10.98.7.201
    quietly openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=guestbook.test -addext subjectAltName=DNS:guestbook.test \
        -keyout "$work/tls.key" -out "$work/tls.crt"
    quietly k create secret tls guestbook-tls --cert "$work/tls.crt" --key "$work/tls.key"
    quietly k apply -k "$repo/deploy/examples/guestbook"
    until_true 60 "the Ingress has the pool's address" equals $address k get ingress guestbook -o jsonpath='{.status..ip}'
    until_true 180 "two frontends are ready" equals 2 replicas
    until_true 180 "the guestbook answers over TLS" page
    shows "$entry" page --location --data-urlencode 'message=Hello <b> & café'
}

access_is_limited() {
    # This admits the client only if the proxy sees its real address.
    quietly k annotate ingress guestbook ingress.keelson.io/allowlist-source-range=10.98.7.253
    until_true 60 "a client outside the allowlist is denied" fails_with 403 page
    quietly k annotate --overwrite ingress guestbook ingress.keelson.io/allowlist-source-range=10.98.7.254
    until_true 60 "the client's own address is admitted" page
    fails_with Forbidden k --as keelson:ingress:g2 --as-group keelson:ingress get secrets
}

both_traffic_policies_work() {
    local policy
    for policy in Cluster Local; do
        quietly k expose service guestbook-store --name direct --type LoadBalancer --target-port http \
            --overrides "{\"spec\": {\"externalTrafficPolicy\": \"$policy\"}}"
        until_true 60 "a Service with policy $policy answers" shows café client --max-time 2 http://10.98.7.201/
        quietly k delete service direct
        until_true 60 "its address is withdrawn" fails_with curl: client --max-time 2 http://10.98.7.201/
    done
}

scales_and_updates_under_load() {
    local version
    touch "$work/load"
    : > "$work/responses"
    for version in --http1.1 --http2; do
        while [ -e "$work/load" ]; do
            client $version --rate 10/s --write-out '%{stderr}%{http_code}\n' 'https://guestbook.test/?[1-20]' \
                2>&1 > /dev/null | cat >> "$work/responses" || true
        done &
    done
    until_true 300 "load scales the frontend to four pods" equals 4 replicas
    quietly k set env deployment/guestbook TITLE=Visitors
    quietly k rollout status deployment/guestbook --timeout=300s
    until_true 120 "the old pods are gone" equals 'Visitors Visitors Visitors Visitors' \
        k get pods -l app=guestbook -o jsonpath='{.items[*].spec..env[0].value}'
    rm "$work/load"
    wait
    equals 200 sort -u "$work/responses"
    shows '<h1>Visitors' page
    say "all $(wc -l < "$work/responses") requests succeeded"
}

data_outlives_its_pod() {
    quietly k delete pod guestbook-store-0
    until_true 120 "a new store pod has the entry" shows "$entry" page
}

# The machine that the client's ARP cache points to.
announcer() {
    local mac
    mac=$(outside ip -json neighbour show $address | jq -r '.[0].lladdr')
    outside bridge -json fdb show | jq -r --arg mac "$mac" 'first(.[] | select(.mac == $mac)).ifname | ltrimstr("vb-")'
}

# The frontend answers this path itself. The store has one replica, which may be on the failed node.
frontend_answers() { shows '<H1>404' client --connect-timeout 0.5 https://guestbook.test/missing; }

# Cuts the announcing node's power, measures the outage and starts the node again.
fail_over() {
    local node began elapsed
    node=$(announcer)
    began=${EPOCHREALTIME/./}
    # The machine's kernel is ours, and would close its connections.
    machine_disconnect "$node"
    machine_off "$node" &
    poll=0.1 until_true 60 "the address answers without $node" client --connect-timeout 0.5 http://$address/
    elapsed=$(((${EPOCHREALTIME/./} - began) / 1000))
    until_true 120 "a frontend answers" frontend_answers
    say "$(announcer) took over after $elapsed ms; a frontend answered after $(((${EPOCHREALTIME/./} - began) / 1000)) ms"
    [ $elapsed -le 10000 ]
    wait
    machine_boot "$node"
    healthy g1
    until_true 180 "the entry is still there" shows "$entry" page
}

fail_over_without_api_server() {
    local label=node.kubernetes.io/exclude-from-external-load-balancers
    quietly k label node g1 $label-
    quietly k label node g2 g3 $label=
    until_true 60 "the only control node announces the address" equals g1 announcer
    fail_over
}

run_steps create_cluster deploy_guestbook access_is_limited both_traffic_policies_work scales_and_updates_under_load \
    data_outlives_its_pod fail_over fail_over_without_api_server
