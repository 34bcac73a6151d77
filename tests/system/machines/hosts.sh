#!/usr/bin/env bash
# For each kind of host in profiles.txt, two machines follow the README. Prints a table of the results.
#   hosts.sh [BIN_DIR [PROFILE[,PROFILE...]...]]      default: target/release, and each profile
# The profile rpm needs rpmbuild. KEELSON_PACKAGES names a directory of packages that are already built.
# shellcheck disable=SC2317
. "$(dirname "$(realpath "$0")")/cluster.sh"

shell() { machine "$1" bash -ec "$2"; }
on_both() { quietly shell one "$1" && quietly shell two "$1"; }
url_of() { k get node "$1" -o jsonpath='{.status.addresses[0].address}' | sed 's/.*:.*/[&]/; s,^,http://,'; }
get() { outside curl --noproxy '*' -sSfg --max-time 3 "$@"; }

boot() {
    machine_boot "$1"
    machine "$1" systemctl is-system-running --wait > /dev/null || machine "$1" systemctl --failed --no-legend
    until_true 30 "$1 has a default route" shows default machine "$1" ip route show table all
    until_true 30 "its addresses are usable" equals '' machine "$1" ip address show tentative scope global
}

install_package() {
    local command
    prepare_machines
    machine_create one 1
    machine_create two 2
    boot one
    boot two
    command=$(profile install)
    on_both "cd /usr/local/bin; ${command:-apt install -y ./keelson_*.deb}"
    shell one "$(profile rules)" > "$work/rules"
}

# set_up NAME COMMAND: runs it without flags, and does what preflight says.
set_up() {
    local flags='' refusal
    while read -r refusal <&3; do
        if shell "$1" "$2" > "$work/refusal" 2>&1; then report_failure "preflight did not stop"; return 1; fi
        shows "$refusal" cat "$work/refusal"
        test ! -e "$work/$1/etc/kubernetes/keelson-node.json"
        quietly shell "$1" "$(sed -En "s/^\t\t((ip6?tables|nft).*)/\1/p; s/.*ERROR.*run '(.*)'$/\1/p" "$work/refusal")"
        [ -n "$flags" ] || flags=$(sed -n 's/.*repeat this command with\( [a-z-]*\).*/\1/p' "$work/refusal")
    done 3< <(profile refusal)
    quietly shell "$1" "$(profile mend)"
    if [ -n "$flags" ]; then
        shows 'let the agent keep the rules current' shell "$1" "$2$flags --dry-run"
        same "a dry run opens nothing" "$work/rules" <(shell "$1" "$(profile rules)")
    fi
    quietly shell "$1" "$2$flags"
    sed -n '/^warning/p' "$work/output"
}

init() {
    set_up one 'kubeadm init'
    use_admin_of one
}

join_worker() {
    set_up two "$(machine one kubeadm token create --print-join-command | sed 's/join \([^ ]*\)/join "\1"/')"
    quietly machine one kubeadm status --wait 3m
}

# blob TYPE: stores the standard input in an OCI layout, and prints its descriptor.
blob() {
    local digest
    digest=$(tee new | sha256sum | cut -c-64)
    echo "{\"mediaType\": \"application/vnd.oci.image.$1\", \"digest\": \"sha256:$digest\", \"size\": $(wc -c < new)}"
    mv new "blobs/sha256/$digest"
}

# An archive as Docker's containerd store saves it: its index also lists platforms that it does not hold.
docker_archive() (
    cd "$(mktemp -d -p "$work")"
    tar -xf "$work/images/web.tar"
    mkdir -p blobs/sha256
    config=$(jq -r '.[0].Config' manifest.json)
    { blob config.v1+json < "$config"; blob layer.v1.tar < layer.tar; } > parts
    jq -s '{schemaVersion: 2, config: .[0], layers: .[1:]}' parts | blob manifest.v1+json > manifest
    jq --argjson own "$(jq '{os, architecture}' "$config")" '{schemaVersion: 2, manifests: [. + {platform: $own},
        . + {digest: ("sha256:" + "0" * 64), platform: {os: "linux", architecture: ("386", "arm")}}]}' manifest |
        blob index.v1+json |
        jq '{schemaVersion: 2, manifests: [. + {annotations: {"io.containerd.image.name": "keelson.local/web:1"}}]}' > index.json
    echo '{"imageLayoutVersion": "1.0.0"}' > oci-layout
    tar -c oci-layout index.json blobs
)

image() {
    local name
    docker_archive > "$work/one/root/web.tar"
    quietly machine one kubeadm image import --all-nodes /root/web.tar
    printf '%s\n' 'apiVersion: kubeadm.keelson.io/v1alpha1' 'kind: RegistryConfiguration' \
        'registries: {registry.test: {username: user, password: secret}}' > "$work/one/root/registries.yaml"
    quietly machine one kubeadm registry apply --no-check /root/registries.yaml
    for name in one two; do
        quietly k run "on-$name" --image keelson.local/web:1 --override-type strategic --overrides "{\"spec\": {\"nodeName\": \"$name\",
            \"containers\": [{\"name\": \"on-$name\", \"ports\": [{\"containerPort\": 80, \"hostPort\": 8080}]}]}}"
        quietly k expose pod "on-$name" --type NodePort
    done
    quietly k create ingress web --rule 'web.test/*=on-two:80'
    quietly k wait --for=condition=Ready pod --all --timeout=120s
}

# fetch_by_name FROM TO, in either address family.
fetch_by_name() {
    k exec "on-$1" -- sh -c "printf 'GET / HTTP/1.0\r\n\r\n' | nc -w 3 \$(getent hosts on-$2 | cut -d' ' -f1) 80"
}

traffic() {
    local name port
    until_true 90 "DNS and a Service lead to the worker" shows 'Hello from on-two' fetch_by_name one two
    until_true 60 "and to the control node" shows 'Hello from on-one' fetch_by_name two one
    port=$(k get service on-two -o jsonpath='{.spec.ports[0].nodePort}')
    for name in one two; do
        until_true 60 "the Ingress answers on $name" equals 'Hello from on-two' get -H 'Host: web.test' "$(url_of "$name")"
        until_true 30 "so does the node port" equals 'Hello from on-two' get "$(url_of "$name"):$port"
        until_true 30 "and the host port" equals "Hello from on-$name" get "$(url_of "$name"):8080"
    done
}

claim() {
    quietly k apply -f "$here/claim.yaml"
    quietly k wait --for=jsonpath='{.status.phase}'=Succeeded pod/data --timeout=90s
}

has_rule() { shell two "$(profile rules)" | grep -e "$1"; }

# The worker's agent opens and closes the port of an add-on.
later_addon() {
    [ -n "$(profile rules)" ] || return 0
    quietly machine one kubeadm addon enable logs
    until_true 60 "the add-on's port is open" get "$(url_of two):10264/metrics"
    quietly machine one kubeadm addon disable logs
    until_true 60 "it is closed again" fails_with '' has_rule 10264
    until_true 60 "nothing is left to do" equals '[firewall] This would:' machine two kubeadm firewall open --dry-run
}

reload() {
    on_both "$(profile check)"
    on_both "$(profile reload)"
    on_both 'kubeadm firewall status'
    traffic
}

reboot_both() {
    local name
    for name in two one; do machine_shutdown "$name"; done
    for name in one two; do boot "$name"; done
    traffic
    healthy one
    shows private/file machine two find /var/lib/keelson/local-storage
}

reset_both() {
    local name
    for name in two one; do
        quietly machine "$name" kubeadm reset --force
        same "$name has its former rules" "$work/rules" <(shell "$name" "$(profile rules)")
    done
}

selected=("${@:2}") table=$'| Profile | Result |\n|---|---|'
[ ${#selected[@]} != 0 ] || mapfile -t selected < <(sed -n 's/^\[\(.*\)\]$/\1/p' "$here/profiles.txt")
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
programs=${KEELSON_PACKAGES:-$scratch/packages}
[ -d "$programs" ] || "$repo/deploy/package/build.sh" --bin-dir "$bin" --out "$programs" --no-compress --no-kubectl --portable
for KEELSON_PROFILES in "${selected[@]}"; do
    suite=hosts-${KEELSON_PROFILES//,/-} result=Passed
    work=$state/$suite machines_netns=$machines_prefix-$suite
    try_steps install_package init join_worker image traffic claim later_addon reload reboot_both reset_both
    [ -z "$report" ] || result="Failed at $(sed -n '1s/.* in step \([^,]*\),.*/\1/p' <<< "$report")"
    table+=$'\n'"| \`$KEELSON_PROFILES\` | $result |"
done
echo "$table"
exit_with_reports
