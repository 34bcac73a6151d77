#!/usr/bin/env bash
# `kubeadm init --hardened` from the package, a worker that joins, and a reboot.
#   hardened.sh [BIN_DIR]      default target/release
# shellcheck disable=SC2317
set -euo pipefail
here=$(dirname "$(realpath "$0")")
suite=hardened bin=${1:-${CARGO_TARGET_DIR:-$here/../../../target}/release}
# shellcheck source=tests/system/machines/cluster.sh
. "$here/cluster.sh"
audit_log=/var/log/kubernetes/audit/audit.log

install_cluster() {
    machines_with_package hard1 hard2
    timed "init --hardened" machine hard1 kubeadm init --hardened --token $token
    timed join join hard2 10.98.7.1
    use_admin_of hard1
    healthy hard1
    deploy_application
    new_pod_works
}

later_backups_are_hidden_from_addons() {
    local pid
    machine hard1 rm -rf /var/backups/keelson
    quietly machine hard1 kubeadm addon enable logs
    quietly machine hard1 kubeadm backup
    shows _manual.tar machine hard1 ls /var/backups/keelson
    pid=$(machine hard1 systemctl show --value --property MainPID keelson-logs)
    equals "" machine hard1 ls "/proc/$pid/root/var/backups/keelson"
}

audited() { jq -c "select(.objectRef.name == \"$1\") | [.user.username, .requestObject]" "$work/hard1$audit_log"; }
modes() { machine "$1" sh -c "stat -c %a $2 | sort -u"; }

profile_is_enforced() {
    local name secret=audited-$RANDOM
    fails_with 'violates PodSecurity "baseline:latest"' k run privileged --image none --privileged --dry-run=server
    quietly k run privileged --image none --privileged --dry-run=server -n kube-system
    fails_with 'Use of external IPs is denied' k expose deployment web --name external --external-ip 203.0.113.9
    quietly k create secret generic $secret --from-literal key=value
    until_true 60 "the audit log has the request, without the Secret" equals '["kubernetes-admin",null]' audited $secret
    equals 600 modes hard1 "$audit_log /etc/kubernetes/hardened/*"
    equals 700 modes hard1 "${audit_log%/*}"
    for name in hard1 hard2; do
        equals 600 modes $name '/etc/systemd/system/kube*.service /etc/systemd/system/keelson-*.service /var/lib/kubelet/config.yaml'
    done
    say "Pod Security, DenyServiceExternalIPs and the file modes apply"
}

profile_survives_a_reboot_and_an_upgrade() {
    machine_shutdown hard1
    machine_boot hard1
    healthy hard1
    quietly machine hard1 kubeadm upgrade apply --force
    quietly machine hard2 kubeadm upgrade node --force
    profile_is_enforced
    new_pod_works
}

run_steps install_cluster later_backups_are_hidden_from_addons profile_is_enforced profile_survives_a_reboot_and_an_upgrade
