#!/usr/bin/env bash
# Applies each of the manual's examples for kubeadm to a cluster with other settings. Only what it names may change.
#   examples.sh [BIN_DIR]      programs from BIN_DIR (default target/release)
. "$(dirname "$(realpath "$0")")/cluster.sh"

as_json() { outside kubectl patch --local -f - --type merge -p '{}' -o json | jq '{(.kind): .}'; }

# The cluster's documents by kind, and this node's own settings.
settings() {
    {
        k get configmaps -n kube-system kubeadm-config kubelet-config -o json | jq -r '.items[].data[] | "---\n" + .' | as_json
        machine one kubeadm registry show | as_json
        machine one kubeadm backup-target show | as_json
        jq '{node}' "$work/one/etc/kubernetes/keelson-node.json"
    } | jq -s add
}

# Writes each example to PAGE-LINE.yaml, and the files that they name.
extract_examples() {
    local recipient
    recipient=$(grep -om1 'age1\w*' "$repo/deploy/kubeadm/testdata/age-key.txt")
    mkdir -p "$programs/examples"
    find "$repo"/{docs,README.md} -name '*.md' -exec awk -v out="$programs/examples" -v recipient="$recipient" '
        /^```/ { file = "" }
        /^apiVersion: kube(adm|let|proxy)\./ && !file { file = FILENAME "-" FNR ".yaml"; sub(".*/", "", file) }
        file { sub(/age1\.\.\./, recipient); print > (out "/" file) }' {} +
    cp "$repo/deploy/monitoring/kubeadm.yaml" "$programs/examples/monitoring.yaml"
    cp "$repo/deploy/hardened/audit-policy.yaml" "$work/one/etc/kubernetes/"
    install -D -m 600 -t "$work/one/etc/kubernetes/hardened" "$repo"/deploy/hardened/*.yaml
    install -d -m 700 "$work/one/var/log/kubernetes/audit"
    cp "$work/one/etc/kubernetes/pki/ca.crt" "$programs/examples/mirror-ca.crt"
    echo password > "$programs/examples/mirror-password"
    sed "s/@RECIPIENT@/$recipient/" "$here/examples/target.yaml" > "$programs/target.yaml"
}

start_cluster() {
    prepare_machines
    cp -a "$bin"/{kube*,keelson-*,cluster-dns,cloud-controller-manager} "$here"/examples/*.yaml "$programs/"
    new_machine_with_pause one 1
    form_cluster one --config $shared/cluster.yaml
    extract_examples
    quietly machine one kubeadm registry apply --no-check $shared/registries.yaml
    quietly machine one kubeadm backup-target set --no-check $shared/target.yaml
    quietly k taint node one node-role.kubernetes.io/control-plane-
    deploy_application
}

# refusal FILE: why this cluster must refuse an example, if it must.
refusal() {
    case $(< "$1") in
        *' external:'*) echo 'etcd cannot change' ;;
        *wireguard*) unshare --net ip link add trial type wireguard 2> /dev/null || echo 'this kernel has no WireGuard' ;;
    esac
}

# apply FILE. The servers that the examples name do not exist.
apply() {
    local file=$shared/examples/${1##*/}
    case $(< "$1") in
        *'kind: RegistryConfiguration'*) quietly machine one kubeadm registry apply --no-check "$file" ;;
        *'kind: BackupTarget'*) quietly machine one kubeadm backup-target set --no-check "$file" ;;
        *) quietly machine one kubeadm upgrade apply --yes --config "$file" ;;
    esac
}

examples_change_only_what_they_name() {
    local file reason examples=("$programs"/examples/*.yaml)
    [ ${#examples[@]} -ge 11 ]
    for file in "${examples[@]}"; do
        settings > "$work/before"
        reason=$(refusal "$file")
        if [ -n "$reason" ]; then
            fails_with "$reason" apply "$file"
            same "${file##*/} is refused: $reason" "$work/before" <(settings)
            continue
        fi
        apply "$file"
        settings > "$work/after"
        as_json < "$file" | jq -s add | jq -sf "$here/examples/changes.jq" "$work"/{before,after} - > "$work/changes"
        say "${file##*/} changed: $(jq -r '.all | join(" ")' "$work/changes")"
        equals '[]' jq -c .unnamed "$work/changes"
        quietly jq -e '.all != []' "$work/changes"
    done
}

cluster_still_works() {
    quietly machine one kubeadm backup-target clear
    shows --max-requests-inflight=321 cat "$work/one/etc/systemd/system/kube-apiserver.service"
    equals 77 k --server https://10.98.7.100:6443 get node one -o jsonpath='{.status.capacity.pods}'
    healthy one
    new_pod_works
}

run_steps start_cluster examples_change_only_what_they_name cluster_still_works
