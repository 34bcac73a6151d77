#!/usr/bin/env bash
# Three control nodes and two workers move to the next Kubernetes minor version under load, by the old release's own
# `kubeadm upgrade cluster`. The first attempt stops halfway and is rolled back. The machines' files take up to 14 GiB of memory.
#   minor-upgrade.sh OLD_BIN_DIR [BIN_DIR]      new programs from BIN_DIR (default target/release)
old=${1:?usage: minor-upgrade.sh OLD_BIN_DIR [BIN_DIR]}
bin=${2:-}
. "$(dirname "$(realpath "$0")")/cluster.sh"
nodes=(c1 c2 c3 w1 w2)
new_api=/apis/storagemigration.k8s.io/v1

version_of() { "$1/kubeadm" version -o short | cut -d+ -f1; }
old_version=$(version_of "$old") new_version=$(version_of "$bin")

upgrade_to() { machine c1 kubeadm upgrade cluster --yes --batch-size 2 "$shared/$1.deb"; }
all_containers() { local name; for name in "${nodes[@]}"; do containers "$name"; done; }
node_versions() { k get nodes -o jsonpath='{.items[*].status.nodeInfo.kubeletVersion}' | sed 's/+[^ ]*//g'; }
stored_version() { k get -n kube-system configmap kubeadm-config -o yaml | sed -n 's/^ *kubernetesVersion: //p'; }
workload() { k get deployments,replicasets,pods,services -o jsonpath='{range .items[*]}{.metadata.uid}{"\n"}{end}'; }

# package NAME BIN_DIR
package() {
    quietly "$repo/deploy/package/build.sh" --bin-dir "$2" --out "$work/package" --no-compress --no-kubectl --format deb
    mv "$work"/package/*.deb "$programs/$1.deb"
}

make_old_cluster() {
    local name
    prepare_machines
    mount -o remount,size=14g "$work"
    package old "$old"
    package new "$bin"
    new_machines "${nodes[@]}"
    for name in "${nodes[@]}"; do quietly machine "$name" dpkg -i $shared/old.deb; done
    form_cluster "${nodes[*]}" --token $token --upload-certs --certificate-key "$key" --addons metrics
    sed 's/^\( *\)periodSeconds:.*/&\n\1timeoutSeconds: 10/' "$repo/deploy/sample/web.yaml" | quietly k apply -f -
    quietly k rollout status deployment/web --timeout=180s
    healthy c1
    all_containers > "$work/containers"
    workload > "$work/workload"
}

# Asks each API server in turn for a new API, and records 200 or 404. A restarting server gives neither.
start_clients() {
    local bearer number
    bearer=$(k create token default)
    start_load w1
    : > "$work/answers"
    while sleep 0.5 && [ -e "$work/load" ]; do
        for number in 1 2 3; do
            outside curl --noproxy '*' --silent --max-time 5 --output /dev/null --write-out '%{http_code}\n' --oauth2-bearer "$bearer" \
                --cacert "$work/c1/etc/kubernetes/pki/ca.crt" "https://10.98.7.$number:6443$new_api" >> "$work/answers" || true
        done
    done &
}

answers() { grep -xE '200|404' "$work/answers" | uniq | xargs; }

# end_clients ANSWERS: the answers for the new API, without repetitions.
end_clients() {
    end_load
    equals "$1" answers
    no_container_restarted
    same "no object of the application was replaced" "$work/workload" <(workload)
}

upgrade_stops_halfway() {
    start_clients
    machine c3 mount --bind -o ro /opt/keelson /opt/keelson
    fails_with 'Read-only file system' upgrade_to new
    machine c3 umount /opt/keelson
    equals "$new_version $new_version $old_version $old_version $old_version" node_versions
    equals "$old_version" stored_version
    quietly k api-resources
    end_clients 404
}

rollback_restores_the_old_version() {
    start_clients
    timed "the rollback" upgrade_to old
    equals "$old_version $old_version $old_version $old_version $old_version" node_versions
    healthy c1
    end_clients 404
}

one_command_upgrades() {
    start_clients
    timed "the upgrade" upgrade_to new
    equals "$new_version $new_version $new_version $new_version $new_version" node_versions
    healthy c1
    end_clients '404 200'
}

new_apis_work() {
    until_true 60 "the stored version follows the last node" equals "$new_version" stored_version
    until_true 120 "the metrics add-on serves v1" k get --raw /apis/metrics.k8s.io/v1/nodes
    until_true 120 "the controller manager publishes its trust bundle" shows kube-apiserver-serving k get clustertrustbundles
    quietly k api-resources
    new_pod_works
}

run_steps make_old_cluster upgrade_stops_halfway rollback_restores_the_old_version one_command_upgrades new_apis_work
