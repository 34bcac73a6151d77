#!/usr/bin/env bash
# The ingress on one machine: an upgrade from the last release and its rollback keep every host's owner, address and
# certificate, the proxy cannot use the controller's rights, and a restart under load refuses no connection.
#   edge.sh OLD_BIN_DIR [BIN_DIR]      new programs from BIN_DIR (default target/release)
old=${1:?usage: edge.sh OLD_BIN_DIR [BIN_DIR]}
bin=${2:-}
. "$(dirname "$(realpath "$0")")/cluster.sh"
crds=$("$repo/tests/harness/reference/fetch.sh" gateway-api)
node=10.98.7.1 ingress=10.98.7.200 gateway=10.98.7.201

# fetch HOST ADDRESS: succeeds only with the owner's certificate and backend.
fetch() { outside curl --noproxy '*' -sSf -m 15 --cacert "$work/tls.crt" --resolve "$1:443:$2" "https://$1/"; }
sites_answer() { fetch shop.test $node && fetch shop.test $ingress && fetch door.test $gateway; }

records() {
    k get configmaps,secrets -n keelson-ingress -o json | jq -c '.items[] | [.metadata.name, .metadata.uid, .data]'
    k get ingresses,gateways,httproutes -A -o json |
        jq -c '.items[] | [.metadata.uid, (.status | .loadBalancer, .addresses, .parents[]?.conditions[].reason)]'
}

# claim NAMESPACE: an Ingress and an HTTPRoute.
claim() {
    quietly k create ingress -n "$1" shop --rule 'shop.test/*=web:80,tls=site'
    quietly k create -n "$1" -f - << END
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: door}
spec: {parentRefs: [{name: door, namespace: default}], hostnames: [door.test], rules: [{backendRefs: [{name: web, port: 80}]}]}
END
}

make_old_cluster() {
    prepare_machines
    add_programs "$old" "$programs/old" cloud-controller-manager keelson-ingress
    new_machine_with_pause e1 1
    kubeadm_path=/usr/local/bin/old/kubeadm form_cluster e1 --addons ingress,load-balancer
    quietly k taint nodes e1 node-role.kubernetes.io/control-plane-
    quietly k create configmap -n kube-system keelson-load-balancer --from-literal=default=$ingress-$gateway
    quietly k create -f "$crds"/*_gatewayclasses.yaml -f "$crds"/*_gateways.yaml -f "$crds"/*_httproutes.yaml
    quietly k run web --image keelson.local/web:1 --port 80 --expose
}

make_sites() {
    quietly openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=site \
        -addext subjectAltName=DNS:shop.test,DNS:door.test -keyout "$work/tls.key" -out "$work/tls.crt"
    quietly k create secret tls site --cert "$work/tls.crt" --key "$work/tls.key"
    until_true 120 "the ingress has its address" shows $ingress k get services -n keelson-ingress
    quietly k create -f - << END
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: door}
spec:
  gatewayClassName: keelson
  listeners: [{name: https, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: site}]}, allowedRoutes: {namespaces: {from: All}}}]
END
    claim default
    until_true 120 "the sites answer" sites_answer
    claim kube-public
    # Now only the records tell who came first.
    quietly k delete ingress/shop httproute/door
    claim default
    until_true 60 "the rival is refused" shows HostConflict records
    controller_works
    records > "$work/records"
}

controller_works() {
    quietly k patch ingress shop --subresource status --type merge -p '{"status": {"loadBalancer": null}}'
    until_true 90 "a controller writes the status" shows $ingress k get ingress shop
    until_true 60 "the sites answer" sites_answer
}

sites_are_unchanged() {
    controller_works
    same "owners, addresses and copies are unchanged" "$work/records" <(records)
}

failed_upgrade_rolls_back() {
    local name drop_in=$work/e1/etc/systemd/system/keelson-ingress-controller.service.d names=() had_controller=no
    # Before 0.4.0 the controller was part of the proxy.
    [ ! -e "${drop_in%.d}" ] || had_controller=yes
    for name in "$programs"/old/*; do names+=("$bin/${name##*/}"); done
    cp -a "${names[@]}" "$programs/"
    # The controller starts, and so takes its kubeconfig, but does not stay up.
    mkdir -p "$drop_in"
    printf '[Service]\nRuntimeMaxSec=4\n' > "$drop_in/fail.conf"
    fails_with 'rolled back: keelson-ingress-controller' machine e1 kubeadm upgrade apply --yes
    rm -r "$drop_in"
    machine e1 systemctl daemon-reload
    [ $had_controller = yes ] || fails_with '' machine e1 pgrep -u keelson-ingress-controller
    sites_are_unchanged
}

upgrade_keeps_the_sites() {
    timed "the upgrade" machine e1 kubeadm upgrade apply --yes
    sites_are_unchanged
    healthy e1
    shows keelson-ingress-controller machine e1 kubeadm status -o json
}

proxy_has_no_rights_of_the_controller() {
    local proxy=(outside kubectl --kubeconfig "$work/e1/etc/kubernetes/keelson-ingress-proxy.conf" --server "https://$node:6443")
    shows keelson-ingress-proxy.conf machine e1 pgrep -au keelson-ingress
    fails_with denied machine e1 runuser -u keelson-ingress cat /etc/kubernetes/keelson-ingress.conf
    fails_with Forbidden "${proxy[@]}" get secrets
    fails_with forbidden "${proxy[@]}" create secret generic -n keelson-ingress new
    quietly machine e1 kubeadm addon enable ingress --node-selector node-restriction.kubernetes.io/ingress
    quietly "${proxy[@]}" get secrets -n keelson-ingress
    shows keelson-ingress-proxy.conf machine e1 kubeadm certs check-expiration
}

restart_refuses_no_connection() {
    local round
    touch "$work/load"
    : > "$work/errors"
    for round in 1 2 3; do
        while [ -e "$work/load" ]; do sites_answer >> "$work/answers" 2>> "$work/errors" || true; done &
    done
    for round in 1 2 3; do
        timed "restart $round" machine e1 systemctl restart keelson-ingress
        quietly sites_answer
    done
    rm "$work/load"
    wait
    equals "" cat "$work/errors"
    say "all $(grep -c Hello "$work/answers") requests were answered"
    equals 0 machine e1 systemctl show --value --property NFileDescriptorStore keelson-ingress
}

nothing_is_left() {
    equals "" find "$work/e1/etc" -name 'keelson-ingress*'
    absent machine e1 pgrep keelson-ingress
    fails_with 'connect' fetch shop.test $node
}

disable_removes_both_units() {
    quietly machine e1 kubeadm addon disable ingress
    nothing_is_left
    quietly machine e1 kubeadm addon enable ingress
}

reset_removes_both_units() {
    # The records went with the add-on, so the older Ingress has the host.
    quietly k delete ingress -n kube-public shop
    quietly k create configmap -n kube-system keelson-ingress --from-literal host-hold=0s
    until_true 120 "the site answers again" fetch shop.test $node
    quietly machine e1 kubeadm reset --force
    nothing_is_left
}

run_steps make_old_cluster make_sites failed_upgrade_rolls_back upgrade_keeps_the_sites \
    proxy_has_no_rights_of_the_controller restart_refuses_no_connection disable_removes_both_units reset_removes_both_units
