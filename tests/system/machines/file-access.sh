#!/usr/bin/env bash
# Units read their files whatever the owners and modes: in the adoption of a one-node upstream cluster without options,
# and on a node of Keelson's own through renewals and reboots.
#   file-access.sh [BIN_DIR]      default target/release
. "$(dirname "$(realpath "$0")")/cluster.sh"
. "$here/upstream.sh"
ours=/usr/local/bin/ours/kubeadm pki=/etc/kubernetes/pki

adopt() { machine c1 $ours adopt "$@"; }
is_healthy() { until_true 240 "$1 is healthy" machine "$1" $ours status; }
permissions() { machine c1 find /etc/kubernetes /var/lib/etcd -name member -prune -o ! -name apiserver.crt -printf '%p %U %m\n' | sort; }
reads() { machine own setpriv --reuid "$1" --regid nogroup --clear-groups head -c 0 "$2"; }

copy_programs() { add_programs "$bin" "$programs/ours" keelson-{metrics,local-storage}; }

make_upstream_cluster() {
    plain_upstream_cluster
    quietly k create configmap kept --from-literal a=b
}

strict_modes_survive_plan_and_rollback() {
    machine c1 sh -c "chmod 600 $pki/*.crt $pki/etcd/*.crt && chmod 700 $pki"
    permissions > "$work/permissions"
    adopt plan
    same "the plan changed no owner or mode" "$work/permissions" <(permissions)
    absent grep keelson "$work/c1/etc/passwd"
    timed adoption adopt apply --yes
    timed rollback adopt rollback --yes
    same "the rollback restored owners and modes" "$work/permissions" <(permissions)
    machine c1 sh -c "chmod 644 $pki/*.crt $pki/etcd/*.crt && chmod 755 $pki"
}

# On a read-only mount, no access can be granted.
refuses_unreadable_key() {
    machine c1 mount --bind -o ro $pki/etcd/peer.key $pki/etcd/peer.key
    fails_with "cannot use $pki/etcd/peer.key: Permission denied" adopt "$@"
    machine c1 umount $pki/etcd/peer.key
}

plain_cluster_is_adopted() {
    refuses_unreadable_key plan
    timed adoption adopt apply --yes
    refuses_unreadable_key finish --yes
    adopt finish --yes
    equals b k get configmap kept -o jsonpath='{.data.a}'
    absent machine c1 pidof etcd
    machine_off c1
}

make_own_cluster() {
    new_machine_with_pause own 2
    quietly machine own $ours init --addons metrics,local-storage
    is_healthy own
}

restrict() {
    machine own sh -c 'chown -R daemon /etc/kubernetes /etc/cni && chmod -R go= /etc/kubernetes /etc/cni /var/lib/keelson'
}

strict_modes_survive_a_reboot() {
    # Without the agent, only each unit's own start can grant access.
    quietly machine own systemctl disable --now keelson-agent
    restrict
    machine_power_cycle own
    until_true 180 "all units have started" equals "" machine own systemctl list-units --no-legend --state activating,inactive,failed \
        'kube*' 'keelson-[blmn]*' 'cluster-dns*'
    quietly machine own $ours certs renew all
    reads keelson-control /etc/kubernetes/controller-manager.conf
    quietly machine own systemctl enable --now keelson-agent
    is_healthy own
    fails_with denied reads nobody $pki/ca.crt
    fails_with denied reads keelson-balancer $pki/ca.key
    fails_with denied reads keelson-control /etc/kubernetes/admin.conf
}

running_units_keep_their_access() {
    restrict
    until_true 30 "the balancer reads the CA again" reads keelson-balancer $pki/ca.crt
    until_true 30 "the scheduler reads its kubeconfig again" reads keelson-scheduler /etc/kubernetes/scheduler.conf
    is_healthy own
    timed rotation machine own $ours certs rotate-ca --yes --grace-period 1s
    is_healthy own
}

status_quotes_fatal_errors() {
    machine own sh -c "mv $pki/sa.pub /root/ && systemctl restart --no-block kube-apiserver"
    until_true 60 "the status quotes the API server" fails_with "does not start: --service-account-key-file: cannot read $pki/sa.pub" \
        machine own $ours status
    machine own mv /root/sa.pub $pki/
    is_healthy own
    machine own sh -c "sed -i 's/--cluster-domain/--typo/' /etc/systemd/system/cluster-dns.service &&
        systemctl daemon-reload && systemctl restart --no-block cluster-dns"
    until_true 60 "the status quotes a refused flag" fails_with "does not start: unexpected argument '--typo'" machine own $ours status
    machine own sh -c 'systemctl stop cluster-dns kube-store && rm -r /var/lib/etcd/member && systemctl start --no-block kube-store'
    until_true 60 "the store's code selects the repair" fails_with "run 'kubeadm repair member' on that node" machine own $ours status
    quietly machine own $ours reset --force
    equals "" machine own find /run -maxdepth 1 -name 'keelson-fatal-*'
}

run_steps prepare_machines copy_programs make_upstream_cluster strict_modes_survive_plan_and_rollback plain_cluster_is_adopted \
    make_own_cluster strict_modes_survive_a_reboot running_units_keep_their_access status_quotes_fatal_errors
