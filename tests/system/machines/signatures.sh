#!/usr/bin/env bash
# Two nodes. Agents act only on signed registry settings, also after a CA rotation and a restore.
# Sign-ins have their own namespace, and the status names a tenant's expired certificate.
#   signatures.sh [BIN_DIR [OLD_BIN_DIR]]      programs from BIN_DIR (default target/release); 0.3's add a step with mixed versions
old=${2:-}
. "$(dirname "$(realpath "$0")")/cluster.sh"

on_one() { machine one kubeadm "$@"; }
status() { on_one status || true; }
secret() { k -n kube-system "$1" secret keelson-registries "${@:2}"; }
setting() { echo "{apiVersion: kubeadm.keelson.io/v1alpha1, kind: RegistryConfiguration, registries: {$1: {plainHTTP: true}}}"; }
apply() { setting "$1" | on_one registry apply --no-check - "${@:2}"; }
forge() { quietly secret patch -p "{\"stringData\": {\"registries.yaml\": \"$(setting "$1")\"}}"; }
uses() { equals "$2" machine "$1" ls /etc/kubernetes/registries/hosts; }
both_report() { [ "$(status | grep -c "registries .*$1")" = 2 ]; }
sign_in() { machine one "$1" dashboard -n default | tail -n 1; }
list_pods() {
    outside curl --noproxy '*' -sk -o /dev/null -w '%{http_code}' --oauth2-bearer "$1" https://10.98.7.1:6443/api/v1/namespaces/default/pods
}

# run_agent NODE PROGRAM
run_agent() {
    machine "$1" mkdir -p /run/systemd/system/keelson-agent.service.d
    printf '[Service]\nExecStart=\nExecStart=/usr/local/bin/%s agent\n' "$2" |
        quietly machine "$1" tee /run/systemd/system/keelson-agent.service.d/program.conf
    machine "$1" sh -c 'systemctl daemon-reload && systemctl restart keelson-agent'
}

# The worker forgets the setting, so that only a valid signature brings it back.
blank_node_gets() {
    machine two rm -rf /etc/kubernetes/registries/{hosts,registries.yaml} /var/lib/kubelet/keelson-registries.json
    machine two systemctl restart keelson-agent
    until_true 60 "a node without a setting accepts $1" uses two "$1"
}

create_cluster() {
    machines_with_programs 'one two' keelson-{ingress,dashboard}
    form_cluster 'one two' --token $token --addons ingress,dashboard
    healthy one
}

versions_mix() {
    local former
    install -D "$old/kubeadm" "$programs/old/kubeadm"
    run_agent one old/kubeadm
    run_agent two old/kubeadm
    setting old.test | quietly machine one /usr/local/bin/old/kubeadm registry apply --no-check -
    run_agent two kubeadm
    run_agent one kubeadm
    blank_node_gets old.test
    run_agent two old/kubeadm
    shows 'Applied on two' apply mixed.test --replace
    shows 'mixed:1 on two' on_one image import --all-nodes --name mixed:1 < "$work/images/pause.tar"
    run_agent two kubeadm
    former=$(sign_in /usr/local/bin/old/kubeadm)
    until_true 30 "a new sign-in works" equals 200 list_pods "$(sign_in kubeadm)"
    equals 200 list_pods "$former"
    shows 'accounts deleted: 2' on_one dashboard --revoke
    until_true 30 "the old sign-in is revoked" equals 401 list_pods "$former"
}

forged_settings_are_refused() {
    local first
    quietly apply first.test --replace
    first=$(secret get -o jsonpath='{.data}')
    quietly apply second.test --replace
    quietly secret patch -p "{\"data\": $first}"
    until_true 60 "an earlier setting is refused" both_report 'was set back'
    forge forged.test
    quietly secret patch -p '{"immutable": true}'
    until_true 60 "a forged setting is refused" both_report 'not signed.*apply --replace'
    uses one second.test
    uses two second.test
    fails_with 'not signed' apply third.test
    shows 'Applied on two' apply third.test --replace
}

sign_ins_have_their_own_namespace() {
    local bearer former
    shows system:serviceaccount:keelson-sign-in: on_one dashboard -o json
    bearer=$(sign_in kubeadm)
    until_true 30 "a sign-in works" equals 200 list_pods "$bearer"
    quietly k delete rolebindings -n default -l keelson.io/dashboard-sign-in
    former=$bearer bearer=$(sign_in kubeadm)
    until_true 30 "a later sign-in works" equals 200 list_pods "$bearer"
    until_true 30 "it does not revive the earlier one" equals 401 list_pods "$former"
    quietly on_one dashboard --revoke
    until_true 30 "it is revoked" equals 401 list_pods "$bearer"
    equals '' k get rolebindings,clusterrolebindings -A -l keelson.io/dashboard-sign-in
    quietly k label namespace keelson-sign-in keelson.io/dashboard-sign-in-
    fails_with 'did not create the namespace' on_one dashboard
}

# It stays, to show that it does not stop the rotation.
expired_certificate_is_named() {
    quietly openssl req -new -newkey rsa:2048 -nodes -subj /CN=site.test -keyout "$work/site.key" -out "$work/site.csr"
    quietly openssl x509 -req -in "$work/site.csr" -key "$work/site.key" -days 0 -extfile <(echo subjectAltName=DNS:site.test) -out "$work/site.crt"
    quietly k create secret tls site --cert "$work/site.crt" --key "$work/site.key"
    quietly k create ingress site --rule 'site.test/=web:80,tls=site'
    until_true 150 "a healthy status names the certificate" shows 'Secret default/site has expired' on_one status
}

setting_survives_a_rotation() {
    quietly on_one certs rotate-ca --yes --grace-period 1s
    use_admin_of one
    blank_node_gets third.test
}

restore_brings_back_an_earlier_setting() {
    quietly on_one backup /root/backup.tar
    quietly apply later.test --replace
    quietly on_one reset --force
    quietly on_one restore /root/backup.tar
    until_true 120 "the control node has the backup's setting" uses one third.test
    until_true 120 "so has the worker" uses two third.test
}

run_steps create_cluster ${old:+versions_mix} forged_settings_are_refused sign_ins_have_their_own_namespace \
    expired_certificate_is_named setting_survives_a_rotation restore_brings_back_an_earlier_setting
