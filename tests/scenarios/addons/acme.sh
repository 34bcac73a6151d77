#!/usr/bin/env bash
# Tests the ingress's ACME client against pebble: issuance, renewal under load, a failing CA, a leader change,
# external account binding, profiles, renewal information and Gateways.
#   tests/scenarios/addons/acme.sh
# Needs root, a build, and Debian's wrk and jq. It runs an API server, two controllers and a worker in private namespaces.
# KEELSON_BIN names the directory of the programs, INGRESS another keelson-ingress, and KUBECTL another kubectl.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../../.."
crds=$(tests/harness/reference/fetch.sh gateway-api)
. tests/system/machines/assert.sh
if [ "${1:-}" != --inside ]; then
    export KUBECTL=${KUBECTL:-$(tests/harness/reference/fetch.sh kubernetes)/kubectl}
    PATH=$(tests/harness/reference/fetch.sh pebble):$PATH
    # Every process ends with this shell, which is process 1 there.
    exec unshare --net --mount --pid --kill-child --mount-proc tests/scenarios/addons/acme.sh --inside
fi
repo=$PWD bin=$(realpath "${KEELSON_BIN:-target/debug}")
KUBECTL=$(realpath "$KUBECTL") ingress=$(realpath "${INGRESS:-$bin/keelson-ingress}")
dir=$(mktemp -d)
cd "$dir"
unset {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY
net=198.51.100
worker=$net.13 backend=$net.20 ca=$net.30
declare -A pids

finish() {
    local status=$?
    if [ $status != 0 ]; then
        tail -n 15 ./*.log >&2
        events >&2 || true
    fi
    kill -KILL "${pids[@]}" 2> /dev/null || true
    wait 2> /dev/null
    rm -rf "$dir"
    exit $status
}
trap finish EXIT

fail() { printf 'error: %s\n' "$*" >&2; exit 1; }
kubectl() { "$KUBECTL" --kubeconfig admin.conf --cache-dir cache "$@"; }
api() { curl -sSf --cacert tls.crt -H 'Authorization: Bearer admin' "https://127.0.0.1:6443$1"; }
# not_found COMMAND...: a command that calls `api` gets 404.
not_found() { [[ $("$@" 2>&1) = *'returned error: 404'* ]]; }

start() { # NAME COMMAND...
    "${@:2}" >> "$1.log" 2>&1 &
    pids[$1]=$!
}

stop() { # SIGNAL NAME
    kill "-$1" "${pids[$2]}"
    wait "${pids[$2]}" 2> /dev/null || true
    unset "pids[$2]"
}

await() { poll=0.25 until_true 60 "$*" "$@" > /dev/null; }

events() { api /api/v1/events | jq -r '.items[] | "\(.involvedObject.name) \(.type) \(.reason) \(.message)"'; }
has_event() { events | grep -E "^$1"; }
secret() { api "/api/v1/namespaces/$1/secrets/$2"; }
challenges() { api /api/v1/namespaces/keelson-ingress/configmaps/acme-challenges; }

# fetch HOST NODE [ROOTS]: succeeds if the backend answers behind a certificate from the CA.
fetch() {
    [ "$(curl -sS -m 20 -o /dev/null -w '%{http_code}' --cacert "${3:-roots.pem}" --resolve "$1:443:$2" "https://$1/")" = 200 ]
}

kubeconfig() { # TOKEN
    jq -n --arg token "$1" --arg ca "$dir/tls.crt" '{apiVersion: "v1", kind: "Config", "current-context": "c",
        clusters: [{name: "c", cluster: {server: "https://127.0.0.1:6443", "certificate-authority": $ca}}],
        users: [{name: "c", user: {$token}}], contexts: [{name: "c", context: {cluster: "c", user: "c"}}]}' > "$1.conf"
}

start_node() { # NAME ADDRESS TOKEN [FLAG]
    jq -n --arg name "$1" --arg address "$2" \
        '{apiVersion: "v1", kind: "Node", metadata: {$name}, status: {addresses: [{type: "InternalIP", $address}]}}' |
        kubectl create -f - > /dev/null
    start "$1" "$ingress" --kubeconfig "$3.conf" --node-name "$1" --node-ip "$2" --bind-address "$2" --workers 1 "${@:4}"
    await api "/apis/discovery.k8s.io/v1/namespaces/keelson-ingress/endpointslices/$1-ipv4"
}

# start_ca LIFETIME_S [SETTINGS]: each pebble has a new root, which goes to root.pem, and knows no account.
start_ca() {
    jq -n --argjson lifetime "$1" --argjson extra "${2:-null}" '{pebble: ({listenAddress: "0.0.0.0:14000", managementListenAddress: "127.0.0.1:15000",
        certificate: "tls.crt", privateKey: "tls.key", httpPort: 80, tlsPort: 443,
        profiles: {default: {description: "", validityPeriod: $lifetime}}} + $extra)}' > pebble.json
    start pebble env PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 PEBBLE_AUTHZREUSE=0 \
        pebble -config pebble.json -dnsserver 127.0.0.1:8053
    await curl -sf --cacert tls.crt -o root.pem https://127.0.0.1:15000/roots/0
    cat root.pem >> roots.pem
    ip address add $ca/32 dev lo
}

# site NAMESPACE NAME HOSTS [ANNOTATION]: an Ingress that asks for the Secret NAME.
site() {
    jq -n --arg namespace "$1" --arg name "$2" --arg hosts "$3" --arg extra "${4:-example.com/unused}" '($hosts | split(" ")) as $hosts |
        {apiVersion: "networking.k8s.io/v1", kind: "Ingress",
         metadata: {$namespace, $name, annotations: {"ingress.keelson.io/acme": "true", ($extra): "any"}},
         spec: {ingressClassName: "keelson", tls: [{$hosts, secretName: $name}], rules: [{host: $hosts[], http: {paths: [
            {path: "/", pathType: "Prefix", backend: {service: {name: "web", port: {number: 80}}}}]}}]}}' |
        kubectl apply --validate=false -f - > /dev/null
}

settings() {
    jq -n --arg value "$1" '{apiVersion: "v1", kind: "ConfigMap",
        metadata: {namespace: "kube-system", name: "keelson-ingress"}, data: {"acme-issuer": $value}}' |
        kubectl apply --validate=false -f - > /dev/null
}

# refused MESSAGE TOKEN METHOD PATH [BODY]
refused() {
    local type=application/json
    [ "$3" != PATCH ] || type=application/merge-patch+json
    [[ $(curl -s --cacert tls.crt -H "Authorization: Bearer $2" -H "Content-Type: $type" -X "$3" ${5:+-d "$5"} \
        "https://127.0.0.1:6443/api/v1/namespaces/$4?dryRun=All") = *"$1"* ]]
}

verify_until_stopped() {
    until [ -e stopped ]; do
        if fetch shop.test $worker; then echo ok; else echo failed; fi
        sleep 0.2
    done
}

say 'Start the API server, the nodes and the CA'
ip link set lo up
for host in 11 12 13 20; do ip address add $net.$host/32 dev lo; done
echo "$worker shop.test" > hosts
mount --bind hosts /etc/hosts
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test -keyout tls.key -out tls.crt \
    -addext "subjectAltName=IP:127.0.0.1,IP:$ca" -addext basicConstraints=critical,CA:FALSE 2> /dev/null
openssl pkey -in tls.key -pubout -out tls.pub
cat > tokens.csv << END
admin,admin,1,system:masters
control,keelson:ingress,2,keelson:ingress
worker,keelson:ingress:worker,3,keelson:ingress
END
for token in admin control worker; do kubeconfig $token; done
start store "$bin/kube-store" --data-dir store --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379 \
    --listen-peer-urls http://127.0.0.1:2380 --initial-advertise-peer-urls http://127.0.0.1:2380
start apiserver "$bin/kube-apiserver" --etcd-servers http://127.0.0.1:2379 --advertise-address $net.11 --authorization-mode RBAC \
    --token-auth-file tokens.csv --tls-cert-file tls.crt --tls-private-key-file tls.key --service-cluster-ip-range 10.96.0.0/16 \
    --service-account-issuer https://test --service-account-key-file tls.pub --service-account-signing-key-file tls.key
# It is the backend too. All names lead to the worker, which never orders.
start dns pebble-challtestsrv -defaultIPv4 $worker -defaultIPv6 '' -doh '' -dnsserver 127.0.0.1:8053 -http01 $backend:8080 \
    -https01 '' -tlsalpn01 '' -management 127.0.0.1:8055
start_ca 36
await api /readyz
await api /api/v1/namespaces/default
kubectl create --validate=false -f "$repo/deploy/addons/ingress.yaml" -f - > /dev/null << END
{apiVersion: v1, kind: Namespace, metadata: {name: other}}
---
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ports: [{port: 80}]}}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: web, labels: {kubernetes.io/service-name: web}}
addressType: IPv4
ports: [{name: "", port: 8080}]
endpoints: [{addresses: [$backend]}]
END
start_node first $net.11 control --controller
await api /apis/coordination.k8s.io/v1/namespaces/keelson-ingress/leases/keelson-ingress
start_node second $net.12 control --controller
start_node worker $worker worker

say 'An invalid setting is reported and blocks no site'
settings 'directory: http://plain.test'
site default shop shop.test
await has_event 'keelson-ingress Warning InvalidSetting acme-issuer .*it is ignored'
await has_event 'shop Warning AcmeSkipped .*no valid setting'
await curl -ksf https://shop.test/
not_found secret kube-system keelson-ingress-acme || fail 'an account was made without a setting'

say 'Issuance'
settings "$(jq -n --arg directory "https://$ca:14000/dir" --rawfile bundle tls.crt '{$directory, email: "a@example.com", "ca-bundle": $bundle}')"
for node in 11 12 13; do await fetch shop.test $net.$node; done
await has_event 'shop Normal AcmeIssued'
kubectl label secret shop kept=yes > /dev/null

say 'Begin the load, and replace the CA by one with long-lived certificates'
ip address del $ca/32 dev lo
stop KILL pebble
start_ca 7776000
echo 'function delay() return 20 end' > delay.lua
start wrk wrk --threads 1 --connections 4 --duration 1h --timeout 20s --script delay.lua https://shop.test/
start verify verify_until_stopped

say 'What is not ours is left alone'
kubectl create secret tls own --cert tls.crt --key tls.key > /dev/null
own=$(secret default own)
site default own own.test
site default managed managed.test cert-manager.io/cluster-issuer
site default wild '*.wild.test'
site other thief shop.test
await has_event 'own Warning AcmeSkipped .*someone else'
await has_event 'managed Warning AcmeSkipped .*cert-manager'
await has_event 'wild Warning AcmeWildcard'
await has_event 'thief Warning HostConflict'
# A solver Ingress like those of cert-manager.
curl -sf -d '{"token": "abc", "content": "abc.solver"}' http://127.0.0.1:8055/add-http01
kubectl create ingress solver --class keelson --rule 'shop.test/.well-known/acme-challenge/abc=web:80' > /dev/null
solver_answers() { [ "$(curl -sf http://shop.test/.well-known/acme-challenge/abc)" = abc.solver ]; }
await solver_answers
mark='"annotations": {"ingress.keelson.io/acme-sha256": "0"}'
await refused 'may only create' control POST default/secrets '{"metadata": {"name": "opaque", '"$mark"'}}'
await refused 'may only create' control POST default/secrets \
    '{"metadata": {"name": "unmarked"}, "type": "kubernetes.io/tls", "data": {"tls.crt": "", "tls.key": ""}}'
await refused 'may only change' control PATCH default/secrets/own '{"metadata": {'"$mark"'}}'
await refused 'cannot list' worker GET kube-system/secrets

say 'A host that fails validation backs off'
curl -sf -d '{"host": "lost.test", "addresses": ["'$backend'"]}' http://127.0.0.1:8055/add-a
site other lost lost.test
await has_event 'lost Warning AcmeFailed .* in 120s: the CA could not validate lost.test'
kubectl delete ingress -n other lost > /dev/null
site other renamed lost.test

say 'Renewal under load'
for node in 11 12 13; do await fetch shop.test $net.$node root.pem; done
[ "$(secret default shop | jq -r .metadata.labels.kept)" = yes ] || fail 'the renewal dropped a label'

say 'A failing CA'
ip address del $ca/32 dev lo
site default shop 'shop.test www.shop.test'
await has_event 'shop Warning AcmeFailed .* in 2s'
await has_event 'shop Warning AcmeFailed .* in 4s'
ip address add $ca/32 dev lo
await fetch www.shop.test $worker
omits '^renamed .* Acme' events || fail 'a new name reset the back-off'
kubectl delete ingress -n other renamed > /dev/null

say 'A leader change in the middle of an order'
await not_found challenges
# The leader waits for the stopped node to give the answer, which keeps the order open.
kill -STOP "${pids[second]}"
site default shop 'shop.test www.shop.test new.shop.test'
await challenges
stop KILL first
kill -CONT "${pids[second]}"
kubectl delete endpointslice -n keelson-ingress first-ipv4 > /dev/null
fails_with '(60)' fetch new.shop.test $worker || fail 'the order ended before the leader did'
await fetch new.shop.test $worker
await not_found challenges
grep -q 'stored a certificate' second.log || fail 'the new leader stored no certificate'

say 'No request failed'
touch stopped
wait "${pids[verify]}"
stop INT wrk
grep 'requests in' wrk.log
echo "  $(grep -c ok verify.log) handshakes verified"
absent grep -E 'Socket errors|Non-2xx|^ *0 requests' wrk.log || fail 'requests failed'
[ "$(sort -u verify.log)" = ok ] || fail 'verified requests failed'
absent grep 'do not answer' first.log second.log || fail 'the CA was told before all nodes had the answer'
absent grep 'cannot deactivate' second.log || fail 'authorizations stayed valid'
[ "$(secret default own)" = "$own" ] || fail "another's Secret was changed"
for name in default/managed default/wild other/thief; do
    not_found secret "${name%/*}" "${name#*/}" || fail "Secret $name was made"
done

say 'External account binding and profiles'
ip address del $ca/32 dev lo
stop KILL pebble
hmac=$(openssl rand -hex 32)
start_ca 0 '{"externalAccountBindingRequired": true, "externalAccountMACKeys": {"id": "'"$hmac"'"},
    "profiles": {"month": {"validityPeriod": 2592000}, "quarter": {"validityPeriod": 7776000}}}'
use_profile() {
    settings "$(jq -n --arg directory "https://$ca:14000/dir" --rawfile bundle tls.crt --arg profile "$1" \
        '{$directory, $profile, email: "a@example.com", "ca-bundle": $bundle, "external-account-secret": "binding"}')"
}
use_profile unknown
site default bound bound.test
await has_event 'bound Warning AcmeFailed .*kube-system/binding must exist'
kubectl create secret generic -n kube-system binding --from-literal key-id=id --from-literal "hmac-key=$hmac" > /dev/null
await has_event 'bound Warning AcmeFailed .*no profile "unknown"'
use_profile month
await fetch bound.test $worker root.pem
leaf() { secret default bound | jq -r '.data["tls.crt"] | @base64d' | openssl x509 "$@"; }
has_metric() { curl -sf "http://$worker:10254/metrics" | grep -xF "keelson_ingress_certificate_$1{namespace=\"default\",secret=\"bound\"} $2"; }
await has_metric lifetime_seconds 2591999
await has_metric expiration_timestamp_seconds "$(date +%s -d "$(leaf -noout -enddate | cut -d = -f 2)")"

say 'The CA asks for an early renewal'
old=$(leaf)
jq -n --arg Certificate "$old" '{$Certificate,
    ARIResponse: ({suggestedWindow: {start: "2020-01-01T00:00:00Z", end: "2020-01-02T00:00:00Z"}} | tojson)}' |
    curl -sf --cacert tls.crt -d @- https://127.0.0.1:15000/set-renewal-info/
# A new leader asks at once.
stop TERM second
kubectl delete node second > /dev/null
start_node second $net.12 control --controller
is_renewed() { [ "$(leaf)" != "$old" ]; }
await is_renewed
await grep 'marked as replaced' pebble.log
say 'A Gateway gets a certificate, but not for a name that leads elsewhere'
kubectl create --validate=false -f "$crds"/*_gatewayclasses.yaml -f "$crds"/*_gateways.yaml > /dev/null
await api /apis/gateway.networking.k8s.io/v1/namespaces/other/gateways
kubectl create --validate=false -f - > /dev/null << END
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: door, namespace: other}
spec:
  gatewayClassName: keelson
  listeners:
    - {name: http, port: 80, protocol: HTTP}
    - {name: own, port: 443, protocol: HTTPS, hostname: door.test, tls: {certificateRefs: [{name: door}]}}
    - {name: foreign, port: 443, protocol: HTTPS, hostname: bound.test, tls: {certificateRefs: [{name: foreign}]}}
END
await api /api/v1/namespaces/other/services/door-keelson
# These rules take the place of the load balancer.
ip address add $net.40/32 dev lo
rules=$(api /api/v1/namespaces/other/services/door-keelson |
    jq -r --arg from $net.40 --arg to $worker '.spec.ports[] | "ip daddr \($from) tcp dport \(.port) dnat to \($to):\(.targetPort);"')
nft "table ip door { chain out { type nat hook output priority -100; $rules }; }"
curl -sf -d '{"host": "door.test", "addresses": ["'$net.40'"]}' http://127.0.0.1:8055/add-a
kubectl annotate gateway -n other door ingress.keelson.io/acme=true > /dev/null
await curl -sS --cacert root.pem --resolve "door.test:443:$net.40" https://door.test/
await has_event 'door Warning AcmeFailed .*could not validate bound.test'
not_found secret other foreign || fail "a Gateway got the certificate of an Ingress's host"
say 'Passed'
