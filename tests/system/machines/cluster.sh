# shellcheck shell=bash disable=SC2034
# Builds the machines and the cluster of a test, and removes them; sourced, not run.
# Optional: suite (by default the script's name) and bin (by default its first argument; if empty, target/release).
# STEPS="a b" runs only those steps and leaves the machines running; STEPS=machines_down removes them.
set -euo pipefail
here=$(dirname "$(realpath "${BASH_SOURCE[0]}")")
repo=$here/../../..
suite=${suite:-$(basename "$(realpath "$0")" .sh)} bin=${bin-${1:-}}
bin=${bin:-${CARGO_TARGET_DIR:-$repo/target}/release}
state=${KEELSON_MACHINES:-/var/lib/keelson/machines}
base=$state/base work=$state/$suite programs=$state/$suite/programs poll=1
token=abcdef.0123456789abcdef vip=10.98.7.100 shared=/usr/local/bin
key=$(printf '%064d' 7)
. "$here/machine.sh"
. "$here/assert.sh"
. "$here/steps.sh"
. "$repo/deploy/images/programs.sh"

# configure_systemd_cgroups NAME: takes effect at containerd's next start.
configure_systemd_cgroups() {
    printf '%s\n' '[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]' 'runtime_type = "io.containerd.runc.v2"' \
        'options = {SystemdCgroup = true}' >> "$work/$1/etc/containerd/config.toml"
}

show_state() {
    local file name journalctl=(timeout 5 journalctl --no-pager -o short-precise -n 30)
    for file in "$work"/*.pid; do
        [ -e "$file" ] || continue
        name=$(basename "$file" .pid)
        printf '\n--- %s\n' "$name"
        machine "$name" "${journalctl[@]}"
        machine "$name" "${journalctl[@]}" -p warning
        machine "$name" "${journalctl[@]}" -u kubelet -u kube-apiserver
        machine "$name" "${journalctl[@]}" -u containerd -u keelson-network
        machine "$name" timeout 5 ps -eo pid,stat,etimes,wchan:20,comm
        machine "$name" timeout 10 kubeadm status
    done
    [ -e "$work/admin.conf" ] || return 0
    outside timeout 10 kubectl --kubeconfig "$work/admin.conf" events -A --types Warning
    outside timeout 10 kubectl --kubeconfig "$work/admin.conf" get nodes,pods -A -o wide
}

# end_jobs PID...: loops end when the file `load` goes. A job that still runs after 30 s is killed.
end_jobs() {
    local pid end=$((SECONDS + 30))
    rm -f "$work/load"
    for pid; do
        while [ -e "/proc/$pid" ] && [ "$SECONDS" -lt "$end" ]; do sleep 0.1; done
        [ ! -e "/proc/$pid" ] || kill "$pid" || true
    done
}

tear_down() {
    end_jobs "$@"
    [ -n "${STEPS:-}" ] || machines_down
}

# quietly COMMAND...: shows the output only on failure.
quietly() { "$@" > "$work/output" 2>&1 || { report_failure "failed: $*" "$(tail -n 20 "$work/output")"; return 1; }; }

# milliseconds_since TIME, which is in microseconds.
milliseconds_since() { echo $(((${EPOCHREALTIME/./} - $1) / 1000)); }

# timed WHAT COMMAND...
timed() {
    local began=${EPOCHREALTIME/./}
    quietly "${@:2}"
    say "$1 took $(milliseconds_since "$began") ms"
}

# The base system, the network and the images.
prepare_machines() {
    "$here/base.sh" "$base"
    machines_up
    mkdir -p "$programs"
    "$repo/deploy/images/build.sh" "$work/images"
}

# prepare FORMAT: those and the packages, which machines see in /usr/local/bin/packages.
prepare() {
    prepare_machines
    quietly "$repo/deploy/package/build.sh" --bin-dir "$bin" --out "$programs/packages" --no-compress --portable --format "$1"
}

# repack FILE COMMAND: builds a .deb or .tar whose programs the command has changed.
repack() (
    mkdir "$work/tree"
    cd "$work/tree"
    if [[ $1 = *.deb ]]; then dpkg-deb -R "$programs"/packages/*.deb .; else tar -xf "$programs"/packages/*.tar --strip-components=1; fi
    (cd usr/lib/keelson/bin && sh -ec "$2")
    if [[ $1 = *.deb ]]; then
        find usr -type f -exec md5sum {} + > DEBIAN/md5sums
        dpkg-deb -Znone --build . "$programs/$1" > /dev/null
    else
        find usr -type f -exec sha256sum {} + > SHA256SUMS
        tar -C .. -cf "$programs/$1" tree
    fi
    rm -r "$work/tree"
)

# new_machine NAME N
new_machine() {
    machine_create "$1" "$2"
    machine_boot "$1"
    import_image "$1" web
}

# The package brings the pause image. A machine without the package needs it imported.
new_machine_with_package() { new_machine "$@"; install_deb "$1"; }
new_machine_with_pause() { new_machine "$@"; import_image "$1" pause; }

# new_machines NAME...: machines 1, 2 and so on.
new_machines() {
    local name number=0
    for name; do new_machine "$name" $((++number)); done
}

# machines_with_package NAME...: prepares everything, and installs the Debian package on those new machines.
machines_with_package() {
    local name
    prepare deb
    new_machines "$@"
    for name; do install_deb "$name"; done
}

# machines_with_programs "NAME..." [PROGRAM...]: the same without a package. The machines share the programs of $bin.
machines_with_programs() {
    local names
    read -ra names <<< "$1"
    prepare_machines
    add_programs "$bin" "$programs" "${@:2}"
    new_machines "${names[@]}"
}

# add_programs FROM TO [NAME...]: the programs that every cluster needs, and those named.
add_programs() {
    local names=(kubeadm kubelet keelson-network cluster-dns kube-{proxy,store,apiserver,scheduler,controller-manager} "${@:3}")
    local sources=("${names[@]/#/"$1"/}")
    mkdir -p "$2"
    cp -Lfl "${sources[@]}" "$2" 2> /dev/null || cp -L --preserve=links --remove-destination "${sources[@]}" "$2"
}

# add_curl NAME: this host's, because the base system has none.
add_curl() { install_program curl "$work/$1" /usr/bin; }

# write_broken_program FILE: it accepts any settings, so that only the health gate finds that it does not start.
write_broken_program() {
    # shellcheck disable=SC2016
    printf '%s\n' '#!/bin/sh' 'case "$KEELSON_CHECK_SETTINGS $*" in 1\ * | *--help) ;; *) exit 1 ;; esac' | install /dev/stdin "$1"
}

import_image() { machine "$1" ctr -n k8s.io images import - < "$work/images/$2.tar" > /dev/null; }
install_deb() { quietly machine "$1" sh -c 'dpkg -i /usr/local/bin/packages/*.deb'; }
install_tarball() { quietly machine "$1" sh -c 'cd /root && tar -xf /usr/local/bin/packages/*.tar && keelson-*/install.sh && rm -r keelson-*'; }
system() { k -n kube-system "$@"; }
use_admin_of() { cp "$work/$1/etc/kubernetes/admin.conf" "$work/admin.conf"; }

# join NAME ADDRESS [FLAG...]
join() { machine "$1" "${kubeadm_path:-kubeadm}" join "$2:6443" --token $token --discovery-token-unsafe-skip-ca-verification "${@:3}"; }
join_control() { join "$1" "$2" --control-plane --certificate-key "$key" "${@:3}"; }
upload_keys() { quietly machine "$1" kubeadm init phase upload-certs --upload-certs --certificate-key "$key"; }
# prepare_rejoin NAME CONTROL_NODE: afterwards the worker can join again as a control node.
prepare_rejoin() { quietly machine "$1" kubeadm reset --force; quietly k delete node "$1"; upload_keys "$2"; }

# form_cluster "NAME..." [FLAG...]: the first machine runs init with the flags. The others join it, as control nodes if
# their names begin with c. Optional: join_address, kubeadm_path.
form_cluster() {
    local names name role
    read -ra names <<< "$1"
    quietly machine "${names[0]}" "${kubeadm_path:-kubeadm}" init "${@:2}"
    for name in "${names[@]:1}"; do
        role=()
        [[ $name != c* ]] || role=(--control-plane --certificate-key "$key")
        quietly join "$name" "${join_address:-10.98.7.1}" "${role[@]}"
    done
    use_admin_of "${names[0]}"
}

healthy() { until_true 180 "kubeadm status on $1 reports a healthy cluster" machine "$1" kubeadm status; }

# warns_about_annotations ADDRESS: that control node's API server reaches its ingress.
warns_about_annotations() {
    until_true 60 "the API server at $1 warns about an annotation" shows 'typo is not supported' k --server "https://$1:6443" \
        create ingress warned --rule 'warned.test/=web:80' --annotation ingress.keelson.io/typo=1 --dry-run=server
}

voters() {
    local pki=/etc/kubernetes/pki/etcd
    machine "$1" kube-store member list --endpoints https://127.0.0.1:2379 --cacert $pki/ca.crt \
        --cert $pki/healthcheck-client.crt --key $pki/healthcheck-client.key | grep -o '"isLearner": *false' | wc -l
}

# without_files BACKUP COPY: the backup as 0.3.0 would have written it.
without_files() { edit_backup "$1" "$2" 'del(.files)'; }

# edit_backup BACKUP COPY FILTER: applies a jq filter to the backup's settings and keys.
edit_backup() (
    cd "$(mktemp -d -p "$work")" || return
    tar -xf "$1" snapshot.db
    tar -xOf "$1" cluster.json > whole.json
    jq "$3" whole.json > cluster.json
    sha256sum cluster.json snapshot.db > SHA256SUMS
    tar -cf "$2" SHA256SUMS cluster.json snapshot.db
)

deploy_application() {
    quietly k apply -f "$repo/deploy/sample/web.yaml"
    quietly k rollout status deployment/web --timeout=180s
}

# unchanged NAME WHAT: a machine's inventory is the one saved in NAME.before.
unchanged() { inventory "$1" > "$work/$1.after" && same "$2" "$work/$1".{before,after}; }

containers() { machine "$1" ctr -n k8s.io tasks list | sort; }
no_container_restarted() { same "no container was restarted" "$work/containers" <(all_containers); }

# Whether a new pod starts, resolves a name and reaches the Service.
new_pod_works() {
    quietly k run probe --image keelson.local/web:1
    quietly k wait --for=condition=Ready pod/probe --timeout=120s
    until_true 60 "a new pod reaches the Service by name" shows "Hello from web" k exec probe -- fetch web
    quietly k delete pod probe --grace-period=1
}

# start_load WORKER [DIR]: records API writes through the worker's balancer or $write_server, and requests to the application.
# Each write reads its token and CA from DIR, if that names a pod's service account volume.
start_load() {
    local service bearer curl
    service=$(k get service web -o jsonpath='{.spec.clusterIP}')
    quietly k apply -f "$here/writer.yaml"
    bearer=$(k create --raw /api/v1/namespaces/writes/serviceaccounts/writer/token -f - <<< '{"spec": {}}' |
        sed 's/.*"token":"\([^"]*\)".*/\1/')
    curl=(nsenter --net --target "$(machine_leader "$1")" curl --noproxy '*' --silent --show-error --fail --output /dev/null)
    until_true 60 "the application answers" "${curl[@]}" --max-time 3 "http://$service"
    touch "$work/load" "$work/acknowledged"
    : > "$work/write-errors"
    : > "$work/application-errors"
    while [ -e "$work/load" ]; do
        "${curl[@]}" --max-time 10 "http://$service" 2>> "$work/application-errors" || true
        sleep 0.5
    done &
    # One name per attempt, sent without waiting for the previous one: the name is the time it was sent.
    while [ -e "$work/load" ]; do
        [ $# = 1 ] || bearer=$(cat "$2/token")
        write_once "${EPOCHREALTIME/./}" "${curl[@]}" --cacert "${2:-$work/$1/etc/kubernetes/pki}/ca.crt" --oauth2-bearer "$bearer" &
        sleep 0.5
    done &
}

write_once() {
    "${@:2}" --max-time 10 --json "{\"metadata\": {\"name\": \"$1\"}}" 2>> "$work/write-errors" \
        "https://${write_server:-127.0.0.1:6444}/api/v1/namespaces/writes/configmaps" || return 0
    echo "$1 ${EPOCHREALTIME/./}" >> "$work/acknowledged"
}

# first_write_after TIME: milliseconds until a write sent after TIME was acknowledged; fails if none was.
first_write_after() {
    awk -v since="$1" '$1 > since { print int(($2 - since) / 1000); found = 1; exit } END { exit !found }' "$work/acknowledged"
}

stop_load() {
    rm "$work/load"
    wait
    equals "" cat "$work/application-errors"
    no_write_is_lost
}

end_load() {
    stop_load
    say "no request to the application failed, and $(grep -c ^curl "$work/write-errors" || true) API writes did"
}

no_write_is_lost() {
    cut -d' ' -f1 "$work/acknowledged" | sort > "$work/expected"
    [ -s "$work/expected" ]
    k get configmaps -n writes -o name | cut -d/ -f2 | sort > "$work/stored"
    equals "" comm -23 "$work/expected" "$work/stored"
    say "all $(wc -l < "$work/expected") acknowledged writes are stored"
}
