#!/usr/bin/env bash
# Five nodes under load. They are upgraded from the old programs by hand, and then with one command to a newer build,
# which is BIN_DIR's programs with a marker appended. Also bad releases and orders, interruptions, a configuration
# change, a CA rotation and rolling reboots. The machines' files take up to 14 GiB of memory.
#   rollouts.sh OLD_BIN_DIR [BIN_DIR]      new programs from BIN_DIR (default target/release)
# shellcheck disable=SC2016
old=${1:?usage: rollouts.sh OLD_BIN_DIR [BIN_DIR]}
bin=${2:-}
. "$(dirname "$(realpath "$0")")/cluster.sh"
nodes=(c1 c2 c3 w1 w2)
journal=etc/kubernetes/keelson-rollback.json

upgrade() { machine c1 kubeadm upgrade cluster --yes "$@"; }
maintain() { machine c1 kubeadm maintain --yes "$@"; }
rotate() { machine "$1" kubeadm certs rotate-ca --yes --grace-period 10s --batch-size 2 "${@:2}"; }
all_containers() { local name; for name in c1 c2 c3 w1; do containers $name; done; }
units() { cat "$work"/[cw]?/etc/systemd/system/{k,cluster}*.service "$work"/[cw]?/var/lib/kubelet/config.yaml | sha256sum; }
status() { machine c1 kubeadm status || true; }
cordoned() { k get nodes -o jsonpath='{.items[?(@.spec.unschedulable)].metadata.name}'; }

make_old_cluster() {
    local name
    prepare all
    mount -o remount,size=14g "$work"
    add_programs "$old" "$programs/old" keelson-{metrics,dashboard}
    new_machines "${nodes[@]}"
    for name in "${nodes[@]}"; do import_image "$name" pause; done
    kubeadm_path=$shared/old/kubeadm form_cluster "${nodes[*]}" --token $token --upload-certs --certificate-key "$key" --addons metrics,dashboard
    quietly k taint nodes c1 c2 c3 node-role.kubernetes.io/control-plane-
    # w2 will lose power, so it gets no pods.
    quietly k cordon w2
    sed 's/^\( *\)readinessProbe:/\1lifecycle: {preStop: {sleep: {seconds: 5}}}\n&/; s/^\( *\)periodSeconds:.*/&\n\1timeoutSeconds: 10/' \
        "$repo/deploy/sample/web.yaml" | quietly k apply -f -
    quietly k rollout status deployment/web --timeout=180s
    all_containers > "$work/containers"
}

one_manual_step_per_node() {
    local name
    start_load w1
    for name in c1 c2 c3 w1; do install_deb $name; done
    install_tarball w2
    timed "upgrade of c1" machine c1 kubeadm upgrade apply --yes
    for name in "${nodes[@]:1}"; do timed "upgrade of $name" machine "$name" kubeadm upgrade node; done
    healthy c1
    end_load
    rm -r "$programs/old"
}

damage() { printf damage | dd of="$1" bs=1 seek=20000000 conv=notrunc status=none; }
served() { find "$work/c1/var/lib/kubelet/keelson-packages" -type f | grep .; }

bad_releases_harm_no_node() {
    local before
    before=$(units)
    machine_off w2
    start_load w1
    write_broken_program "$work/broken"
    repack bad.deb "cp --remove-destination $work/broken kube-scheduler"
    fails_with 'rolled back: kube-scheduler is not healthy' upgrade $shared/bad.deb --skip-nodes w2 --health-timeout 30s
    shows 'its last rollout failed' status
    # The served file changes while the command waits for confirmation.
    { until_true 120 "the package is checked" served >&2 && damage "$(served)" && echo y; } |
        fails_with 'not the package that was signed' machine c1 kubeadm upgrade cluster $shared/bad.deb --skip-nodes w2
    damage "$programs/bad.deb"
    fails_with 'the package is damaged' upgrade $shared/bad.deb
    rm "$programs/bad.deb"
    equals "$before" units
    end_load
}

runs_newer_build() {
    equals newernewernewer machine "$1" sh -c 'tail -qc 5 /usr/bin/kubeadm $(systemctl show -P MainPID kubelet keelson-agent | sed -n "s|..*|/proc/&/exe|p")'
}

one_command_upgrades() {
    local name
    for name in next.deb next.tar; do repack $name 'for file in *; do printf newer >> $file; done'; done
    rm -r "$programs/packages"
    start_load w1
    upgrade $shared/next.{deb,tar} --batch-size 2
    rm "$programs"/next.*
    for name in c1 c2 c3 w1; do runs_newer_build $name; done
    k get node w2 -o jsonpath='{.metadata.annotations.keelson\.io/order}' > "$work/order"
    machine_boot w2
    until_true 300 "w2 catches up" runs_newer_build w2
    healthy c1
    end_load
    no_container_restarted
}

settings_roll_out_despite_interruptions() {
    local before command
    before=$(units)
    echo '{apiVersion: kubelet.config.k8s.io/v1beta1, kind: KubeletConfiguration, maxPods: 33}' > "$programs/kubelet.yaml"
    start_load w1
    fails_with 'new kubeadm crashed' upgrade --config $shared/kubelet.yaml & command=$!
    poll=0.2 until_true 120 "c1 is changing" grep 'maxPods: 33' "$work/c1/var/lib/kubelet/config.yaml"
    machine c1 sh -c 'kill -KILL $(pgrep -P $(pgrep -P $(systemctl show -P MainPID keelson-order)))'
    wait $command
    equals "$before" units

    upgrade --config $shared/kubelet.yaml --batch-size 2 & command=$!
    poll=0.2 until_true 300 "c2 is changing" test -e "$work/c2/$journal"
    fails_with 'another rollout is running on c1' machine c3 kubeadm upgrade cluster --yes --overwrite-config
    # The remaining nodes must not use what someone writes to the API.
    k get configmap -n kube-system kubelet-config -o yaml | sed 's/maxPods: 33/maxPods: 44/' | quietly k replace -f -
    poll=0.2 until_true 300 "w2 is changing" test -e "$work/w2/$journal"
    machine_power_cycle w2
    wait $command
    until_true 60 "all nodes have the signed setting" equals "33 33 33 33 33" k get nodes -o jsonpath='{.items[*].status.capacity.pods}'
    fails_with "differ from this node's settings" upgrade
    quietly machine c1 kubeadm init phase upload-config all
    equals true jq 'all(.settingsAreCurrent)' <<< "$(machine c1 kubeadm status --wait 2m -o json)"
    absent served
    end_load
}

# The agent restarts before the upload, so the cluster keeps its settings too.
crashing_agent_is_rolled_back() {
    local before drop_ins=$work/c1/etc/systemd/system/keelson-agent.service.d
    before=$(units)
    mkdir "$drop_ins"
    printf '[Service]\nRestartSec=3\nExecStartPre=grep -q "maxPods: 33" /var/lib/kubelet/config.yaml\n' > "$drop_ins/crash.conf"
    sed s/33/55/ "$programs/kubelet.yaml" > "$programs/crash.yaml"
    fails_with 'keelson-agent is not healthy' upgrade --config $shared/crash.yaml --health-timeout 30s
    equals "$before" units
    healthy c1
    rm -r "$drop_ins"
    shows 'maxPods: 33' k get configmap -n kube-system kubelet-config -o yaml
}

# refuses REASON ORDER
refuses() {
    quietly k annotate --overwrite node w2 "keelson.io/order=$2"
    until_true 60 "w2 refuses an order: $1" shows "refused an order: $1" status
}

api_access_is_not_enough() {
    local signature
    sed -n 's/.*client-key-data: //p' "$work/c1/etc/kubernetes/super-admin.conf" | base64 -d > "$work/admin.key"
    signature=$(jq -j '"keelson.io/order/v1\n" + .order' "$work/order" | openssl dgst -sha256 -sign "$work/admin.key" | base64 -w0)
    refuses 'it is not signed' "$(jq -c '.signatures = []' "$work/order")"
    refuses 'it was used before' "$(cat "$work/order")"
    refuses 'it is not signed' "$(jq -c --arg signature "$signature" '.signatures = [$signature]' "$work/order")"
    quietly k annotate node w2 keelson.io/order-
}

# answer N CURL_OPTION...: the status with which control node N answers these credentials.
answer() { outside curl --noproxy '*' -sk -o /dev/null -w '%{http_code}' "${@:2}" "https://10.98.7.$1:6443/api"; }
secret_token() { k get secret legacy -o jsonpath='{.data.token}' | base64 -d | grep .; }

old_credentials_get() {
    local number
    for number in 1 2 3; do
        equals "$1" answer $number --cert "$work/old-admin.pem"
        equals "$1" answer $number --oauth2-bearer "$(cat "$work/old-token")"
    done
}

# The cleared setting stays in the API, so the rotation must seal it again.
backup_target_reaches_all_control_nodes() {
    echo "{apiVersion: kubeadm.keelson.io/v1alpha1, kind: BackupTarget, endpoint: 'https://127.0.0.1:9', bucket: b, accessKeyID: a,
        secretAccessKey: s, recipients: [$(grep -o 'age1.*' "$repo/deploy/kubeadm/testdata/age-key.txt")]}" > "$programs/target.yaml"
    quietly machine c2 kubeadm backup-target set --no-check $shared/target.yaml
    until_true 60 "c3 tries to upload" fails_with 'Connection refused' machine c3 kubeadm backup --upload
    quietly machine c1 kubeadm backup-target clear
    healthy c3
}

prepare_rotation() {
    quietly k run writer -n writes --image keelson.local/web:1 --overrides '{"spec": {"nodeName": "w1", "serviceAccountName": "writer"}}'
    quietly k wait -n writes --for=condition=Ready pod/writer --timeout=120s
    quietly k apply -f - <<< '{"apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/service-account-token",
        "metadata": {"name": "legacy", "annotations": {"kubernetes.io/service-account.name": "default"}}}'
    until_true 60 "the Secret has a token" secret_token
    k create token default --duration 10h > "$work/old-token"
    sed -n 's/.*client-.*-data: //p' "$work/admin.conf" | base64 -d > "$work/old-admin.pem"
    old_credentials_get 200
    cp -r "$work/c1/etc/kubernetes/pki" "$work/old-pki"
    all_containers > "$work/containers"
}

ca_is_rotated_under_load() {
    local uid command version
    uid=$(k get pod -n writes writer -o jsonpath='{.metadata.uid}')
    start_load w1 "$(echo "/proc/$(machine_leader w1)/root/var/lib/kubelet/pods/$uid"/volumes/*projected/*)"
    machine c1 sh -c 'echo $$ > /run/rotation.pid; exec kubeadm certs rotate-ca --yes' & command=$!
    until_true 300 "c2 has the new keys" test -e "$work/c2/etc/kubernetes/pki/rotation.json"
    machine c1 sh -c 'kill -KILL $(cat /run/rotation.pid)'
    wait $command || true
    rotate c1 --stop-after trust
    shows 'unfinished after the phase trust' status
    rotate c2 --stop-after switch
    use_admin_of c1
    until_true 60 "the Secret has a new token" secret_token
    version=$(k get secret legacy -o jsonpath='{.metadata.resourceVersion}')
    rotate c2 --stop-after switch
    equals "$version" k get secret legacy -o jsonpath='{.metadata.resourceVersion}'
    rotate c2
    use_admin_of c1
    end_load
    equals "" cat "$work/write-errors"
}

old_keys_are_refused() {
    local number store=(outside curl --noproxy '*' -sSk)
    old_credentials_get 401
    equals 200 answer 1 --oauth2-bearer "$(secret_token)"
    for number in 1 2 3; do
        quietly "${store[@]}" --cert "$work"/c1/etc/kubernetes/pki/etcd/peer.crt --key "$work"/c1/etc/kubernetes/pki/etcd/peer.key "https://10.98.7.$number:2379/health"
        fails_with curl: "${store[@]}" --cert "$work/old-pki/etcd/peer.crt" --key "$work/old-pki/etcd/peer.key" "https://10.98.7.$number:2379/health"
        quietly outside curl --noproxy '*' -sSf --cacert "$work/c1/etc/kubernetes/pki/dashboard-ca.crt" "https://10.98.7.$number:10443"
        test ! -e "$work/c$number/etc/kubernetes/pki/rotation.json"
    done
    no_container_restarted
    until_true 120 "kubectl top works" k top node w1
    new_pod_works
    healthy c1
}

maintenance_stops_when_unsafe() {
    local node
    printf '#!/bin/sh\necho "$NODE_NAME" >> /root/maintained\ntest ! -e /root/fail\n' > "$programs/hook"
    fails_with 'no controller would replace it' maintain --node w1 --hook $shared/hook
    quietly k delete pod -n writes writer
    quietly k create poddisruptionbudget web --selector app=web --min-available 3
    node=$(k get pods -l app=web -o jsonpath='{.items[0].spec.nodeName}')
    fails_with 'disruption budget' maintain --node "$node" --hook $shared/hook --drain-timeout 10s
    equals w2 cordoned
    quietly k patch poddisruptionbudget web -p '{"spec": {"minAvailable": 2}}'
    machine c3 systemctl stop kube-store
    fails_with 'all control nodes must be healthy' maintain --node c2 --reboot
    quietly maintain --node c3 --reboot --dry-run
    quietly upgrade --skip-nodes c3
    machine c3 systemctl start kube-store
    touch "$work/w1/root/fail"
    fails_with 'nodes not reached: w2' maintain --node w1,w2 --hook $shared/hook
    equals "w1 w2" cordoned
    rm "$work/w1/root/fail"
    maintain --selector '!node-role.kubernetes.io/control-plane' --hook $shared/hook --batch-size 2
    equals w2 cordoned
}

is_off() { ! machine_leader "$1"; }

nodes_reboot_in_turn() {
    local name command
    start_load w1
    maintain --node c1,c2,w2 --hook $shared/hook --reboot & command=$!
    # A shutdown pauses all processes before it kills them. nsenter then pauses too, and its unreaped child keeps the machine up.
    while sleep 1 && pkill -CONT -P $command; do :; done &
    # systemd-nspawn exits when its machine reboots.
    for name in c2 w2 c1; do
        until_true 300 "$name reboots" is_off $name
        shows SchedulingDisabled k --server https://10.98.7.3:6443 get node $name
        machine_ended $name
        machine_boot $name
    done
    wait $command || true
    until_true 180 "c1 uncordons itself" equals w2 cordoned
    equals "c1 c2 w1 w1 w2 w2" xargs < <(cat "$work"/[cw]?/root/maintained)
    healthy c1
    end_load
}

control_node_joins_with_the_new_ca() {
    local command
    prepare_rejoin w2 c1
    read -ra command <<< "$(machine c1 kubeadm token create --print-join-command)"
    quietly machine w2 "${command[@]}" --control-plane --certificate-key "$key"
    healthy w2
}

run_steps make_old_cluster one_manual_step_per_node bad_releases_harm_no_node one_command_upgrades \
    settings_roll_out_despite_interruptions api_access_is_not_enough backup_target_reaches_all_control_nodes \
    prepare_rotation ca_is_rotated_under_load old_keys_are_refused maintenance_stops_when_unsafe nodes_reboot_in_turn \
    crashing_agent_is_rolled_back control_node_joins_with_the_new_ca
