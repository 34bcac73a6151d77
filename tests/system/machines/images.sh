#!/usr/bin/env bash
# Images on two machines with Debian's containerd: imports of whole and damaged archives, the archive directory, and
# Debian's docker-registry as a mirror with a private CA and a login, through which a node that joins later pulls.
#   images.sh [BIN_DIR]      programs from BIN_DIR (default target/release)
# shellcheck disable=SC2016,SC2119,SC2120
. "$(dirname "$(realpath "$0")")/cluster.sh"
. "$here/manual.sh"
mirror=10.98.7.254:5000 password=correct-horse archives=/var/lib/keelson/image-archives
password_hash='$2b$04$mbR7peVCzy3DHarGh04/sO5ZIkI89746cZGZX2J4unUx.Qlev.GZm'

on_one() { machine one kubeadm "$@"; }
status_of() { machine "$1" kubeadm status --all || true; }
archive() { own_image "$work/images/web.tar" "$1"; }
ctr_on() { machine "$1" ctr -n k8s.io images "${@:2}"; }
has_image() { shows "$2" ctr_on "$1" list -q; }

# run_on NODE NAME IMAGE
run_on() { quietly k run "$2" --image "$3" --overrides "{\"spec\": {\"nodeName\": \"$1\", \"terminationGracePeriodSeconds\": 1}}"; }
is_running() { equals Running k get pod "$1" -o jsonpath='{.status.phase}'; }

create_cluster() {
    local name
    prepare deb
    for name in one:1 two:2; do
        machine_create "${name%:*}" "${name#*:}"
        machine_boot "${name%:*}"
        install_deb "${name%:*}"
    done
    cp "$work/two/etc/containerd/config.toml" "$work/config.toml"
    inventory two > "$work/two.before"
    form_cluster one --token $token --addons none
    healthy one
}

pause_image_returns() {
    local names
    mapfile -t names < <(ctr_on one list -q | grep pause)
    quietly ctr_on one remove "${names[@]}"
    until_true 90 "the agent imports the pause image again" shows 'Imported the pause image' k get events -A
    has_image one pause
}

damaged_archives_are_refused() {
    local compress
    for compress in cat gzip zstd; do
        archive cut:1 | $compress > "$work/one/root/whole"
        head -c -20000 "$work/one/root/whole" > "$work/one/root/cut"
        fails_with '/root/cut: the archive is truncated' on_one image import /root/cut
        fails_with 'standard input: the archive is truncated' on_one image import < "$work/one/root/cut"
    done
    fails_with 'not an image archive' on_one image import /etc/passwd
    ARCH=riscv64 "$repo/deploy/images/build.sh" "$work/one/root" pause
    own_image "$work/one/root/pause.tar" foreign:1 | fails_with 'another architecture' on_one image import
    fails_with '' has_image one cut:1
    say "$(on_one image import /root/cut 2>&1 || true)"
}

start_mirror() {
    local key=(-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes) server
    server=$("$repo/tests/harness/reference/fetch.sh" docker-registry)/docker-registry
    quietly openssl req -x509 "${key[@]}" -subj /CN=mirror-ca -keyout "$work/ca.key" -out "$work/one/root/ca.crt"
    quietly openssl req -x509 "${key[@]}" -subj /CN=mirror -CA "$work/one/root/ca.crt" -CAkey "$work/ca.key" \
        -addext "subjectAltName=IP:${mirror%:*}" -addext basicConstraints=CA:false -keyout "$work/mirror.key" -out "$work/mirror.crt"
    echo "nodes:$password_hash" > "$work/htpasswd"
    cat > "$work/mirror.yaml" << END
version: 0.1
storage: {filesystem: {rootdirectory: $work/mirror}}
auth: {htpasswd: {realm: mirror, path: $work/htpasswd}}
http: {addr: "$mirror", tls: {certificate: $work/mirror.crt, key: $work/mirror.key}}
END
    # It ends when the test does, which removes that file.
    touch "$work/load"
    (
        nsenter --net="/run/netns/$machines_netns" "$server" serve "$work/mirror.yaml" &
        while [ -e "$work/load" ]; do sleep 0.5; done
        kill $!
    ) > "$work/mirror.log" 2>&1 &
    archive $mirror/team/app:1 | gzip | shows "Imported $mirror/team/app:1 on one" on_one image import
    until_true 60 "the mirror has an image" ctr_on one push --tlscacert /root/ca.crt --user "nodes:$password" $mirror/team/app:1
}

# setting FIELDS [TEXT]: writes a setting in which the mirror has those fields.
setting() {
    cat > "$work/one/root/registries.yaml" << END
apiVersion: kubeadm.keelson.io/v1alpha1
kind: RegistryConfiguration
registries:
  registry.test:
    mirrors: [$mirror]
  $mirror: {$1}
${2:-}
END
}
apply() { on_one registry apply --replace /root/registries.yaml "$@"; }

mistakes_change_nothing() {
    setting "username: nodes, password: $password"
    fails_with 'its certificate is not trusted' apply
    setting 'caFile: ca.crt'
    fails_with 'it requires a login' apply
    setting 'caFile: ca.crt, username: nodes, password: wrong'
    fails_with 'the username or password is wrong' apply
    say "$(apply 2>&1 || true)"
    shows 'no registry setting' on_one registry show
}

later_node_pulls_through_the_mirror() {
    setting "caFile: ca.crt, username: nodes, password: $password"
    shows 'Applied on one' apply
    # Before the join, for the archive directory's test.
    mkdir -p "$work/two$archives"
    archive preloaded:1 | zstd > "$work/two$archives/preloaded.tar.zst"
    quietly join two 10.98.7.1
    run_on two pulled registry.test/team/app:1
    until_true 300 "the node that joined later runs an image from the mirror" is_running pulled
    shows '10.98.7.2 - - ' grep 'HEAD /v2/team/app/manifests/.*" 200' "$work/mirror.log"
}

logins_stay_private() {
    local name
    for name in one two; do
        equals '' machine $name find /etc/kubernetes/registries -type f -perm /077
        equals $'/etc/kubernetes/registries\n/etc/kubernetes/registries' \
            machine $name sh -c "grep -rlF $password /etc /run/systemd /var/lib/kubelet | xargs dirname"
        machine $name journalctl --no-pager > "$work/journal"
        fails_with '' grep -F $password "$work/journal"
    done
    shows 'password: HIDDEN' on_one registry show
    local secret=(secret/keelson-registries -n kube-system)
    fails_with no k auth can-i update "${secret[@]}" --as system:node:two --as-group system:nodes
    fails_with no k auth can-i create configmaps -n kube-system --as system:node:two --as-group system:nodes
    fails_with no k auth can-i get "${secret[@]}" --as joining --as-group system:bootstrappers:kubeadm:default-node-token
    fails_with no k auth can-i get "${secret[@]}" --as system:serviceaccount:kube-system:default
    say "only root and the kubelets can read the login"
}

proxy_and_wrong_password_reach_the_runtime() {
    containers two > "$work/containers"
    setting 'caFile: ca.crt, username: nodes, password: wrong' "proxy: {url: 'http://10.98.7.254:3128', noProxy: [10.98.7.254]}"
    shows 'Applied on two' apply --no-check
    outside timeout 120 busybox nc -l -p 3128 -e sh -c "head -n 1 > '$work/proxied'" &
    run_on two proxied other.test/app:1
    until_true 120 "a pull goes through the proxy" shows 'CONNECT other.test:443' cat "$work/proxied"
    run_on two refused registry.test/team/app:2
    until_true 120 "a pod's event names the wrong login" shows '401 Unauthorized' k events --for pod/refused
    equals '' comm -23 "$work/containers" <(containers two)
    quietly k delete pod proxied refused
}

administrators_configuration_still_counts() {
    local config=$work/two/etc/containerd/config.toml
    cmp "$work/config.toml" "$config"
    machine two sed -i 's/^version = 2/&\noom_score = 7/' /etc/containerd/config.toml
    machine two systemctl restart containerd
    equals 7 machine two sh -c 'cat "/proc/$(pidof containerd)/oom_score_adj"'
    machine two tee /etc/containerd/config.toml < "$work/config.toml" > /dev/null
    say "an edit of containerd's own file takes effect"
}

setting_that_stops_the_runtime_is_undone() {
    machine two tee /etc/systemd/system/containerd.service.d/refuse.conf > /dev/null << 'END'
[Service]
ExecStartPre=/bin/sh -c '! grep -q poison /etc/kubernetes/registries/containerd.toml'
END
    setting 'caFile: ca.crt, username: nodes, password: poison'
    fails_with 'Failed on two: the change was undone' apply --no-check
    equals active machine two systemctl is-active containerd
    shows 'the change was undone' status_of one
    machine two rm /etc/systemd/system/containerd.service.d/refuse.conf
    setting "caFile: ca.crt, username: nodes, password: $password"
    quietly apply
    healthy one
}

archives_reach_other_nodes() {
    quietly ctr_on one export /root/oci.tar $mirror/team/app:1
    quietly on_one image import --node two --name oci:1 --keep /root/oci.tar
    machine two kubeadm image list | grep 'library/oci:1 .* yes' > /dev/null
    fails_with '' has_image one oci:1
    archive everywhere:1 | shows 'Imported docker.io/library/everywhere:1 on two' on_one image import --all-nodes
    has_image one everywhere:1
    run_on two imported oci:1
    until_true 120 "an imported OCI archive runs on the worker" is_running imported
    until_true 120 "the control node lists the worker's images" shows library/oci:1 on_one image list --node two
    fails_with 'only from a control node' machine two kubeadm image list --all-nodes
    fails_with 'there is no node "three"' on_one image import --node three /root/oci.tar
    quietly k delete pod imported pulled
}

kept_images() { machine two kubeadm image list | awk '$NF == "yes" {print $2}' | xargs; }

archive_directory_is_imported_at_boot() {
    until_true 60 "archives' images are kept" equals 'docker.io/library/oci:1 docker.io/library/preloaded:1' kept_images
    machine two sh -c "head -c 100000 $archives/preloaded.tar.zst > $archives/cut.tar.zst"
    until_true 60 "the status names a truncated archive" shows "$archives/cut.tar.zst: the archive is truncated" status_of one
    machine two rm $archives/cut.tar.zst
    quietly ctr_on two remove docker.io/library/preloaded:1
    machine_shutdown two
    machine_disconnect one
    machine_boot two
    until_true 120 "a missing image is imported at boot, without the API" has_image two preloaded:1
    machine_connect one
    healthy one
}

setting_is_removed() {
    quietly machine two kubeadm reset --force
    unchanged two "reset has removed the drop-ins and logins"
    quietly k delete node two
    shows 'Applied on one' on_one registry clear
    machine one test ! -e /etc/kubernetes/registries
    equals /usr/bin/containerd machine one sh -c 'tr -d "\0" < "/proc/$(pidof containerd)/cmdline"'
}

run_steps create_cluster pause_image_returns \
    damaged_archives_are_refused start_mirror mistakes_change_nothing later_node_pulls_through_the_mirror \
    logins_stay_private proxy_and_wrong_password_reach_the_runtime administrators_configuration_still_counts \
    setting_that_stops_the_runtime_is_undone archives_reach_other_nodes archive_directory_is_imported_at_boot setting_is_removed
