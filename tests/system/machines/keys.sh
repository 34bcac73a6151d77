# shellcheck shell=bash disable=SC2154
# Changes of the encryption keys while Secrets are written; sourced after cluster.sh, not run.

# write_keys FILE PROVIDER...: gives every control node a file with these providers for Secrets.
write_keys() {
    local root
    for root in "$work"/c?; do
        jq -n '{apiVersion: "apiserver.config.k8s.io/v1", kind: "EncryptionConfiguration",
            resources: [{resources: ["secrets"], providers: $ARGS.positional}]}' --jsonargs "${@:2}" |
            install -m 600 /dev/stdin "$root/etc/kubernetes/$1"
    done
}

roll_out_flags() {
    echo "{apiVersion: kubeadm.k8s.io/v1beta4, kind: ClusterConfiguration, apiServer: {extraArgs: [$1]}}" > "$programs/keys.yaml"
    machine c1 kubeadm upgrade cluster --yes --config "$shared/keys.yaml" --health-timeout "${2:-2m}"
}
keys_flag() { echo "{name: encryption-provider-config, value: /etc/kubernetes/$1}"; }

# It ends with the built-in key again.
secrets_survive_every_rollback() {
    local own new plain='{"identity": {}}' writer root number=0 roots=("$work"/c?)
    own=$(k patch --local --type merge -p '{}' -o json -f "$work/c1/etc/kubernetes/pki/encryption.yaml" | jq -c '.resources[0].providers[0]')
    new='{"aescbc": {"keys": [{"name": "new", "secret": "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY="}]}}'
    write_keys lacking.yaml "$new" "$plain"
    write_keys added.yaml "$own" "$new" "$plain"
    write_keys first.yaml "$new" "$own" "$plain"
    touch "$work/writing"
    while [ -e "$work/writing" ]; do
        # The server is down at times.
        k --server https://10.98.7.1:6443 create secret generic "written-$((++number))" -o name 2> /dev/null || true
        sleep 0.5
    done > "$work/written" &
    writer=$!
    until_true 20 "a Secret is written" test -s "$work/written"
    fails_with 'such as secrets' roll_out_flags "$(keys_flag lacking.yaml)"
    if [ ${#roots[@]} != 1 ]; then
        fails_with 'which only /etc/kubernetes/first.yaml has' roll_out_flags "$(keys_flag first.yaml)"
        quietly roll_out_flags "$(keys_flag added.yaml)"
    fi
    fails_with 'rolled back' roll_out_flags "$(keys_flag first.yaml), {name: kubelet-preferred-address-types, value: ExternalIP}" 30s
    rm "$work/writing"
    wait "$writer"
    absent grep =ExternalIP "$work/c1/etc/systemd/system/kube-apiserver.service"
    # A restart empties the cache, which would hide a lost key.
    machine c1 systemctl restart kube-apiserver
    healthy c1
    for root in "${roots[@]}"; do
        number=$(k get node "${root##*/}" -o jsonpath='{.status.addresses[0].address}')
        k --server "https://$number:6443" get secrets -o name | sort > "$work/readable"
        equals "" comm -23 <(sort "$work/written") "$work/readable"
    done
    say "all $(wc -l < "$work/written") Secrets are readable"
    quietly k delete secrets --field-selector 'metadata.name!=marker' --wait=false
    if [ ${#roots[@]} = 1 ]; then
        until_true 180 "the status names the kept keys" shows ' local ' machine c1 kubeadm status
        quietly roll_out_flags "$(keys_flag first.yaml)"
        quietly roll_out_flags "$(keys_flag added.yaml)"
    fi
    # shellcheck disable=SC2016
    quietly roll_out_flags '{name: encryption-provider-config, $patch: delete}'
    rm "$work"/c?/etc/kubernetes/{lacking,added,first}.yaml
}
