# shellcheck shell=bash disable=SC2154,SC2016
# The simulation's invariants on real machines; sourced, not run.

# A node's cluster settings, by JSON pointer.
settings() {
    jq 'def leaves(at): if type == "object" then to_entries[] | .key as $key | .value | leaves(at + "/" + $key) else {(at): .} end;
        [.cluster | leaves("")] | add' "$work/$1/$conf/keelson-node.json"
}

allow_change() { echo "$1" >> "$work/allowed"; }

changed_settings() {
    settings "$1" | jq -r --slurpfile first "$work/first-settings" --rawfile allowed "$work/allowed" '. as $now
        | (keys + ($first[0][0] | keys) | unique) - ($allowed / "\n") | .[] | . as $at
        | select(all($first[0][]; .[$at] != $now[$at])) | "\($at) has changed to \($now[$at])"'
}

# What needs no API: the volume, the backups, the settings and the application's requests.
check_data() {
    local name
    equals "$suite" find "$work/$worker/var/lib/keelson/local-storage" -name index.html -exec cat {} +
    for name in $(nodes); do
        # shellcheck disable=SC2046
        [ ! -e "$work/$name.backups" ] || ls $(sed "s|^|$work/$name|" "$work/$name.backups") > /dev/null
        changed_settings "$name" > "$work/changed"
        equals "" cat "$work/changed"
        check_holds "$name"
    done
    equals "" cat "$work/failed"
}

# Each check adds a namespace, which stands for its objects.
check_objects() {
    api create namespace "write-$SECONDS-$RANDOM" > /dev/null
    api get namespaces --field-selector status.phase=Active -o name | cut -d/ -f2 | sort > "$work/stored"
    equals "" comm -23 "$work/objects" <(sort "$work/stored" "$work/released")
    cp "$work/stored" "$work/objects"
    [ ! -s "$work/admins" ] ||
        equals "" api get clusterrolebinding kubeadm:cluster-admins --ignore-not-found -o 'jsonpath={.subjects[*].name}'
}

is_healthy() {
    boot_rebooted
    kubeadm "$(first_control_node)" status > "$work/status" 2>&1 && kubeadm "$worker" status >> "$work/status" 2>&1 && return 0
    cat "$work/status"
    return 1
}

expect_whole() {
    [ -z "$needs_operator" ] || follow_advice is_healthy
    [ -n "$needs_operator" ] || poll=3 until_true 240 "the status is healthy" is_healthy
    needs_operator=''
    if [ -e "$work/outage" ]; then
        until_true 240 "the application answers" request
        rm "$work/outage"
    fi
    check_objects
    check_data
}

new_pod_reads_the_volume() {
    expect_outage
    api delete pods -n shop --all
    until_true 120 "a new pod gets the file by the Service's name" equals "$suite" api exec -n shop deployment/shop -- fetch shop
    equals "$(nodes | sort | sed 's/$/ Ready/')" awk '{ print $1, $2 }' <(api get nodes --no-headers)
}
