#!/usr/bin/env bash
# Interrupted procedures on two machines: upgrades that one release begins and the other rolls back, init, join and the repairs.
#   procedures.sh OLD_BIN_DIR [BIN_DIR]      0.3.0 from OLD_BIN_DIR, the new programs from BIN_DIR (default target/release)
old_bin=${1:?usage: procedures.sh OLD_BIN_DIR [BIN_DIR]}
bin=${2:-}
. "$(dirname "$(realpath "$0")")/operator.sh"
old=/usr/local/bin/old/kubeadm
init=(init --addons none --token "$token" --upload-certs --certificate-key "$key")

units() { cat "$work"/c1/etc/systemd/system/{k*,cluster-dns}.service; }
is_finished() { equals "" find "$work/$1/etc/kubernetes" -name 'keelson-journal-*' -o -name keelson-rollback.json; }
has_data() { use_admin_of "$1"; until_true 120 "$1 serves the data" k --server "https://$2:6443" get configmap kept; }

create_old_cluster() {
    machines_with_programs 'c1 c2'
    add_programs "$old_bin" "$programs/old"
    kubeadm_path=$old form_cluster c1 "${init[@]:1}"
    quietly k create configmap kept
}

each_release_rolls_the_other_back() {
    local before
    before=$(units)
    echo "{apiVersion: kubeadm.k8s.io/v1beta4, kind: ClusterConfiguration,
        scheduler: {extraArgs: [{name: v, value: '2'}]}}" > "$work/c1/root/cluster.yaml"
    kill_at c1 'Restarting kube-scheduler' $old upgrade apply --yes --config /root/cluster.yaml
    shows 'would be rolled back first' machine c1 kubeadm upgrade apply --dry-run
    quietly machine c1 kubeadm upgrade rollback
    equals "$before" units
    is_finished c1
    kill_at c1 'Restarting kube-apiserver' kubeadm upgrade apply --yes
    quietly machine c1 $old upgrade rollback
    equals "$before" units
    fails_with 'no upgrade is in progress' machine c1 kubeadm upgrade rollback
    fails_with 'rolled back: kube-store is not healthy' machine c1 kubeadm upgrade apply --yes --health-timeout 1ms
    equals "$before" units
}

upgrade_resumes_after_a_power_cut() {
    kill_at c1 'Restarting kube-apiserver' kubeadm upgrade apply --yes
    machine_power_cycle c1
    shows SUCCESS machine c1 kubeadm upgrade apply --yes
    is_finished c1
    has_data c1 10.98.7.1
}

join_resumes() {
    kill_at c2 'Promoted' kubeadm join 10.98.7.1:6443 --token $token --discovery-token-unsafe-skip-ca-verification \
        --control-plane --certificate-key "$key"
    shows "'kubeadm join' has not finished" join_control c2 10.98.7.1
    is_finished c2
    equals 2 voters c2
    fails_with 'would lose its quorum' machine c2 kubeadm repair member --force
}

repairs_resume() {
    local text
    machine_off c1
    until_true 60 "c2 has no quorum" shows '"hasQuorum": false' machine c2 kube-store status
    shows 'This would' machine c2 kubeadm repair quorum --dry-run
    for text in 'Stopping' '[kube-store]' 'Waiting for the API server'; do kill_at c2 "$text" kubeadm repair quorum; done
    shows 'the only control node' machine c2 kubeadm repair quorum
    machine_boot c1
    for text in 'The old files are in' 'Starting kube-store'; do kill_at c1 "$text" kubeadm repair member --from 10.98.7.2; done
    quietly machine c1 kubeadm repair member --from 10.98.7.2
    is_finished c1
    has_data c1 10.98.7.1
    quietly machine c1 kubeadm reset --force
    machine c2 ip address add 10.98.7.12/24 dev host0
    kill_at c2 'Starting' kubeadm repair address --address 10.98.7.12
    quietly machine c2 kubeadm repair address
    is_finished c2
    has_data c2 10.98.7.12
    machine_off c2
}

init_of_either_release_resumes() {
    kill_at c1 '[kubeconfig]' $old "${init[@]}"
    kill_at c1 '[units]' kubeadm "${init[@]}"
    shows "'kubeadm init' has not finished" machine c1 kubeadm "${init[@]}"
    is_finished c1
    healthy c1
}

run_steps create_old_cluster each_release_rolls_the_other_back upgrade_resumes_after_a_power_cut join_resumes repairs_resume \
    init_of_either_release_resumes
