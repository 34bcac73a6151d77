#!/usr/bin/env bash
# A cluster from `init --hardened` loses no data or setting: not by a reboot, an upgrade, a partial configuration, an unmounted
# manifests directory, restores with and without the operator's files, or a reset under a pod network that needs the API.
#   data.sh [BIN_DIR]      programs from BIN_DIR (default target/release)
# OLD_BIN names the programs of 0.3.0, to make the backup without files; otherwise they are cut out of a new one.
. "$(dirname "$(realpath "$0")")/cluster.sh"
manifests=/etc/kubernetes/cluster-manifests
audit_log=/var/log/kubernetes/audit/audit.log

namespaces() { printf -- '---\n{apiVersion: v1, kind: Namespace, metadata: {name: %s}}\n' "$@"; }
events() { k get events --field-selector "reason=$1" -o jsonpath='{.items[*].message}'; }
volume_has_data() { shows private/file find "$work/worker/var/lib/keelson/local-storage"; }

# Pruning a new namespace shows that the agent has handled everything before it.
only_requested_pruning() {
    namespaces "$1" > "$work/one$manifests/marker.prune.yaml"
    until_true 120 "the agent applies a file" k get namespace "$1"
    rm "$work/one$manifests/marker.prune.yaml"
    until_true 120 "and prunes it on request" shows "Namespace $1" events ManifestPruned
    equals Active k get namespace shop -o jsonpath='{.status.phase}'
    volume_has_data
}

start_cluster() {
    machines_with_package one worker
    import_image worker pause
    mkdir -p "$work/one$manifests"
    namespaces shop > "$work/one$manifests/shop.prune.yaml"
    join_address=$vip form_cluster 'one worker' --token $token --virtual-ip $vip --addons local-storage --hardened
    echo '# edited' >> "$work/one/etc/kubernetes/hardened/audit-policy.yaml"
    until_true 120 "the namespace exists" k apply -n shop -f "$here/claim.yaml"
    until_true 180 "a pod has written to its volume" volume_has_data
    healthy one
    deploy_application
    new_pod_works
}

later_backups_are_hidden_from_addons() {
    local pid
    machine one rm -rf /var/backups/keelson
    quietly machine one kubeadm addon enable logs
    quietly machine one kubeadm backup
    shows _manual.tar machine one ls /var/backups/keelson
    pid=$(machine one systemctl show --value --property MainPID keelson-logs)
    equals "" machine one ls "/proc/$pid/root/var/backups/keelson"
}

audited() { jq -c "select(.objectRef.name == \"$1\") | [.user.username, .requestObject]" "$work/one$audit_log"; }
modes() { machine "$1" sh -c "stat -c %a $2 | sort -u"; }

profile_is_enforced() {
    local name secret=audited-$RANDOM
    fails_with 'violates PodSecurity "baseline:latest"' k run privileged --image none --privileged --dry-run=server
    quietly k run privileged --image none --privileged --dry-run=server -n kube-system
    fails_with 'Use of external IPs is denied' k expose deployment web --name external --external-ip 203.0.113.9
    quietly k create secret generic $secret --from-literal key=value
    until_true 60 "the audit log has the request, without the Secret" equals '["kubernetes-admin",null]' audited $secret
    equals 600 modes one "$audit_log /etc/kubernetes/hardened/*"
    equals 700 modes one "${audit_log%/*}"
    for name in one worker; do
        equals 600 modes $name '/etc/systemd/system/kube*.service /etc/systemd/system/keelson-*.service /var/lib/kubelet/config.yaml'
    done
    say "Pod Security, DenyServiceExternalIPs and the file modes apply"
}

profile_survives_a_reboot_and_an_upgrade() {
    machine_shutdown one
    machine_boot one
    healthy one
    quietly machine one kubeadm upgrade apply --force
    quietly machine worker kubeadm upgrade node --force
    profile_is_enforced
    new_pod_works
}

partial_configuration_keeps_the_rest() {
    local command
    cat > "$programs/change.yaml" << END
apiVersion: kubeadm.keelson.io/v1alpha1
kind: KeelsonConfiguration
backup: {interval: 1h, keep: 24, directory: /var/lib/etcd/backups}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
apiServer: {extraArgs: [{name: event-ttl, value: 4h}]}
END
    healthy one
    fails_with "remove virtualIP $vip" machine one kubeadm upgrade cluster --dry-run --replace --config $shared/change.yaml
    for command in plan 'apply --dry-run' 'cluster --dry-run' 'cluster --yes'; do
        quietly machine one sh -c "kubeadm upgrade $command --config $shared/change.yaml"
        shows 'KeelsonConfiguration.backup.keep: (unset) -> 24' cat "$work/output"
        equals 4 grep -c ' -> ' "$work/output"
    done
    until_true 60 "the virtual IP still answers" shows 'keep: 24' k get configmap -n kube-system kubeadm-config -o yaml
    equals 2 grep -cE -e '--(event-ttl|audit-policy-file)=' "$work/one/etc/systemd/system/kube-apiserver.service"
    shows 'Settings that change: none' machine worker kubeadm upgrade plan
}

# After a power cut, a node repeats its order while the ConfigMaps may already have the new settings.
repeated_rollout_waits_for_the_running_order() {
    local command rollout="kubeadm upgrade cluster --yes --config $shared/change.yaml"
    sed -i 's/value: 4h/value: 5h/' "$programs/change.yaml"
    machine one sh -c "echo \$\$ > /run/rollout.pid; exec $rollout" > /dev/null & command=$!
    poll=0.1 until_true 120 "the control node runs its order" machine one systemctl kill --signal STOP keelson-order
    machine one pkill -KILL --pidfile /run/rollout.pid
    wait $command || true
    k get configmap -n kube-system kubeadm-config -o yaml | sed 's/value: 4h/value: 5h/' | quietly k replace -f -
    machine one sh -c "$rollout" > "$work/rollout.log" 2>&1 & command=$!
    until_true 60 "the second command waits" shows 'Waiting for one to finish' cat "$work/rollout.log"
    machine one systemctl kill --signal CONT keelson-order
    wait $command || { report_failure "the second command failed" "$(cat "$work/rollout.log")"; return 1; }
    shows --event-ttl=5h cat "$work/one/etc/systemd/system/kube-apiserver.service"
    shows 'Settings that change: none' machine worker kubeadm upgrade plan
}

take_backups() {
    quietly machine one kubeadm backup /root/new.tar
    if [ -n "${OLD_BIN:-}" ]; then
        cp -L "$OLD_BIN"/{kubeadm,kube-store} "$work/one/root/"
        quietly machine one /root/kubeadm backup /root/old.tar
        shows Verified machine one /root/kubeadm restore --dry-run /root/new.tar
    else
        without_files "$work/one/root"/{new,old}.tar
    fi
    cp "$work/one/root"/{old,new}.tar "$programs/"
}

unmounted_directory_prunes_nothing() {
    machine one mount -t tmpfs -o mode=700 tmpfs $manifests
    namespaces mounted | machine one tee $manifests/mounted.prune.yaml > /dev/null
    until_true 120 "a mount hides the files" shows 'Namespace shop' events ManifestKept
    machine one umount $manifests
    until_true 120 "and is taken away" shows 'Namespace mounted' events ManifestKept
    only_requested_pruning first
}

blank_machine_is_restored_without_files() {
    machine_off one
    umount "$work/one"
    rm -rf "$work/one.files"
    new_machine_with_package one 1
    quietly machine one kubeadm restore $shared/old.tar
    until_true 120 "the agent starts" test -d "$work/one$manifests"
    only_requested_pruning second
    shows 'Namespace shop' events ManifestKept
}

reset_keeps_backups_and_releases_pods_through_the_api() {
    local conf=$work/one/etc/cni/net.d/10-keelson.conflist backup
    install /dev/stdin "$work/one/usr/lib/cni/needs-api" << 'END'
#!/bin/bash
case $CNI_COMMAND in
    DEL) timeout 3 bash -c ': > /dev/tcp/10.96.0.1/443' && touch /root/released ;;
    *) echo '{"cniVersion": "1.0.0", "supportedVersions": ["0.4.0", "1.0.0"]}' ;;
esac
END
    import_image one pause
    quietly k run held --image keelson.local/web:1 --overrides '{"spec": {"nodeName": "one"}}'
    quietly k wait --for=condition=Ready pod/held --timeout=120s
    jq '.plugins += [{type: "needs-api"}]' "$conf" > "$work/conf"
    cp "$work/conf" "$conf"
    backup=$(machine one kubeadm backup)
    quietly machine one kubeadm reset --force
    machine one ls /root/released "$backup"
    equals '' machine one ctr -n k8s.io containers list -q
}

restore_brings_the_files_back() {
    rm -r "$work/one/etc/kubernetes"
    shows "Restored $manifests/shop.prune.yaml" machine one kubeadm restore $shared/new.tar
    shows '# edited' cat "$work/one/etc/kubernetes/hardened/audit-policy.yaml"
    only_requested_pruning third
    healthy one
    rm "$work/one$manifests/shop.prune.yaml"
    until_true 120 "a restored file still prunes on request" shows 'Namespace shop' events ManifestPruned
}

reset_warns_about_another_network_that_keeps_its_pods() {
    local conf=$work/one/etc/cni/net.d
    quietly k run stuck --image keelson.local/web:1 --overrides '{"spec": {"nodeName": "one"}}'
    quietly k wait --for=condition=Ready pod/stuck --timeout=120s
    sed -i 's/DEL) .*/DEL) false ;;/' "$work/one/usr/lib/cni/needs-api"
    cp "$work/conf" "$conf/05-other.conflist"
    machine one kubeadm reset --force > "$work/reset.log" 2>&1
    shows 'stopped but not removed' cat "$work/reset.log"
    shows '05-other.conflist stays' cat "$work/reset.log"
}

run_steps start_cluster later_backups_are_hidden_from_addons profile_is_enforced profile_survives_a_reboot_and_an_upgrade \
    partial_configuration_keeps_the_rest repeated_rollout_waits_for_the_running_order take_backups unmounted_directory_prunes_nothing \
    blank_machine_is_restored_without_files reset_keeps_backups_and_releases_pods_through_the_api restore_brings_the_files_back \
    reset_warns_about_another_network_that_keeps_its_pods
