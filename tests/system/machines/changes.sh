#!/usr/bin/env bash
# Rolls out each change of changes.tsv on a control node and two workers. A mistake must be refused or stop at the
# first node, a risk that the gate cannot see must be announced, and a harmless change must pass beside a crashing pod
# without a warning. A replicated application answers throughout.
#   changes.sh [BIN_DIR]      default target/release; ONLY=PATTERN selects changes by name
. "$(dirname "$(realpath "$0")")/cluster.sh"
. "$here/keys.sh"
declare -A versions=([ClusterConfiguration]=kubeadm.k8s.io/v1beta4 [KubeletConfiguration]=kubelet.config.k8s.io/v1beta1
    [KeelsonConfiguration]=kubeadm.keelson.io/v1alpha1 [KubeProxyConfiguration]=kubeproxy.config.k8s.io/v1alpha1)

units() { cat "$work"/[cw]?/etc/systemd/system/{k,cluster}*.service "$work"/[cw]?/var/lib/kubelet/config.yaml | sha256sum; }
stored_settings() {
    {
        k -n kube-system get configmap kubeadm-config kubelet-config -o jsonpath='{.items[*].data}'
        k get clusterrolebindings -o jsonpath='{.items[*].subjects}'
        k -n kube-public get configmap cluster-info -o jsonpath='{.data.kubeconfig}'
    } | sha256sum
}

make_cluster() {
    local name
    machines_with_package c1 w1 w2
    # Its flag would override the eviction thresholds.
    for name in c1 w1 w2; do : > "$work/$name/etc/default/kubelet"; done
    # The machines see this machine's disk, which others fill.
    cat > "$programs/init.yaml" << END
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
bootstrapTokens: [{token: "$token"}]
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
evictionHard: {nodefs.available: "0%"}
imageGCHighThresholdPercent: 100
END
    form_cluster 'c1 w1 w2' --config $shared/init.yaml
    quietly k taint nodes c1 node-role.kubernetes.io/control-plane-
    healthy c1
    deploy_application
    quietly k create poddisruptionbudget web --selector app=web --min-available 2
    for name in c1 w1 w2; do
        quietly k create deployment "crashing-$name" --image keelson.local/web:1 -- false
        quietly k patch deployment "crashing-$name" -p "{\"spec\": {\"template\": {\"spec\": {\"nodeName\": \"$name\"}}}}"
    done
}

# A request may meet a replica that is just ending, so it is repeated twice.
watch_application() {
    local service
    service=$(k get service web -o jsonpath='{.spec.clusterIP}')
    touch "$work/load" "$work/outages"
    while [ -e "$work/load" ]; do
        nsenter --net --target "$(machine_leader w2)" curl --noproxy '*' --silent --fail --output /dev/null --max-time 2 \
            --retry 2 --retry-all-errors "http://$service" || date >> "$work/outages"
        sleep 0.5
    done &
}

# roll_out KIND TEXT [FLAG]
roll_out() {
    if [ "$1" = hook ]; then
        printf '#!/bin/sh -e\ntouch /root/hook-ran\n%s\n' "$2" > "$programs/hook"
        rm -f "$work"/w?/root/hook-ran
        machine c1 kubeadm maintain --yes --node w1,w2 --hook $shared/hook --node-timeout 90s
    else
        printf '{apiVersion: %s, kind: %s, %s}\n' "${versions[$1]}" "$1" "$2" > "$programs/change.yaml"
        machine c1 kubeadm upgrade cluster "${3:---yes}" --config $shared/change.yaml --health-timeout 40s
    fi
}

# mistake KIND TEXT UNDO
mistake() {
    local before stored
    before=$(units)
    stored=$(stored_settings)
    if roll_out "$1" "$2" > "$work/output" 2>&1 || grep -q 'Starting on w2' "$work/output"; then
        report_failure "it was not stopped" "$(< "$work/output")"
        return 1
    fi
    tail -n 2 "$work/output"
    equals "$before" units
    equals "$stored" stored_settings
    if [ "$1" = hook ]; then
        test -e "$work/w1/root/hook-ran"
        fails_with Unhealthy machine c1 kubeadm status
        machine w1 sh -ec "$3"
        quietly machine c1 kubeadm maintain --yes --node w1 --hook $shared/nothing
    elif grep -q 'Starting on w1' "$work/output"; then
        report_failure "it passed the first node"
        return 1
    fi
}

# announced KIND TEXT WARNING
announced() { shows "$3" roll_out "$1" "$2" --dry-run; }

harmless() {
    timed "it" roll_out "$1" "$2"
    absent grep warning: "$work/output"
}

every_change_is_judged() {
    local class name kind text undo
    echo '#!/bin/sh' > "$programs/nothing"
    watch_application
    while IFS=$'\t' read -r -u 3 class name kind text undo; do
        [[ $class != \#* && $name =~ ${ONLY:-.} ]] || continue
        say "$class: $name"
        "$class" "$kind" "$text" "$undo"
        healthy c1
        quietly k rollout status deployment/web --timeout=180s
        equals "" cat "$work/outages"
    done 3< "$here/changes.tsv"
    rm "$work/load"
}

a_misspelt_flag_stops_nothing() {
    local before
    before=$(machine c1 pidof kube-apiserver)
    echo '{apiVersion: kubeadm.k8s.io/v1beta4, kind: ClusterConfiguration,
        apiServer: {extraArgs: [{name: event-tll, value: 4h}]}}' > "$programs/typo.yaml"
    fails_with event-tll machine c1 kubeadm config validate --config $shared/typo.yaml
    fails_with 'would not start' machine c1 kubeadm upgrade cluster --dry-run --config $shared/typo.yaml
    fails_with 'would not start' machine c1 kubeadm upgrade apply --yes --config $shared/typo.yaml
    fails_with 'would not start' machine c1 kubeadm init phase control-plane apiserver --config $shared/typo.yaml
    equals "$before" machine c1 pidof kube-apiserver
}

a_setting_is_repaired_without_the_api() {
    local policy=/etc/kubernetes/policy.yaml unit=$work/c1/etc/systemd/system/kube-apiserver.service
    echo '{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: None}]}' > "$work/c1$policy"
    quietly roll_out ClusterConfiguration "apiServer: {extraArgs: [{name: audit-policy-file, value: $policy}]}"
    echo '{apiVersion: audit.k8s.io/v1beta1, kind: Policy, rules: [{level: None}]}' > "$work/c1$policy"
    machine c1 systemctl stop kube-apiserver
    machine c1 systemctl start --no-block kube-apiserver
    fails_with 'kubeadm upgrade node --config' machine c1 kubeadm upgrade node
    echo "{apiVersion: kubeadm.k8s.io/v1beta4, kind: ClusterConfiguration,
        apiServer: {extraArgs: [{name: audit-policy-file, \$patch: delete}]}}" > "$programs/fix.yaml"
    quietly machine c1 kubeadm upgrade node --config $shared/fix.yaml
    until_true 180 "the status names the local setting" shows 'local settings' machine c1 kubeadm status
    quietly machine c1 kubeadm upgrade node
    absent grep audit-policy-file "$unit"
    quietly machine c1 kubeadm upgrade cluster --yes --config $shared/fix.yaml
    test ! -e "$work/c1/etc/kubernetes/keelson-local-settings.json"
    healthy c1
}

run_steps make_cluster a_misspelt_flag_stops_nothing a_setting_is_repaired_without_the_api secrets_survive_every_rollback \
    every_change_is_judged
