# shellcheck shell=bash disable=SC2154
# What happens in a history besides commands: accidents, and the operator's edits and mistakes; sourced, not run.
manifests=$conf/cluster-manifests

add_manifest() {
    echo "{apiVersion: v1, kind: Namespace, metadata: {name: $2}}" | install -D -m 600 /dev/stdin "$work/$1/$manifests/$2.prune.yaml"
}

delete_manifest() {
    echo "$2" >> "$work/released"
    rm "$work/$1/$manifests/$2.prune.yaml"
}

replace_manifests_directory() {
    mv "$work/$1/$manifests" "$(mktemp -d -p "$work/$1/root")"
    install -d -m 700 "$work/$1/$manifests"
}

# tighten_modes NAME OWNER. Manifests stay root's, because the agent refuses those of another user.
tighten_modes() { machine "$1" sh -c "find /$conf -path /$manifests -prune -o -exec chown $2 {} + && chmod -R go= /$conf"; }

delete_document() {
    local map=kubeadm-config
    [ "$1" != kubelet ] || map=kubelet-config
    api patch configmap -n kube-system $map -p "{\"data\": {\"$1\": null}}" || [ -n "$needs_operator" ]
}

# withdraw_admins delete|empty
withdraw_admins() {
    local binding=clusterrolebinding/kubeadm:cluster-admins
    [ -z "$(api get $binding --ignore-not-found -o name)" ] || case $1 in
        delete) api delete $binding ;;
        empty) api patch $binding --type merge -p '{"subjects": []}' ;;
    esac
    echo withdrawn > "$work/admins"
}

# The operator still remembers the commands.
delete_journals() {
    local journal
    for journal in "$work/$1/$conf"/keelson-journal-*.json; do mv "$journal" "$work/$1.journals/"; done
}

change_address() {
    expect_outage
    switch_off "$1"
    sed -i "s/${address[$1]//./\\.}\b/$2/" "$work/$1"/etc/{hosts,systemd/network/10-host0.network}
    set_address "$1" "$2"
    needs_operator=yes
}

empty_store_directory() {
    switch_off "$1"
    find "$work/$1/var/lib/etcd" -mindepth 1 -delete
    needs_operator=yes
}

lose() {
    switch_off "$1"
    unset "address[$1]"
    lost+=("$1")
    needs_operator=yes
}
