#!/usr/bin/env bash
# An emulated worker with a profile from profiles.txt joins a control node without flags. The test tries an imported
# image, DNS, a Service across nodes, an Ingress, a claim, a reboot and a reset.
#   hosts.sh PROFILE [BIN_DIR]      default target/release
# KEELSON_PACKAGES names a directory with a Debian package that is already built.
kind=${1:?usage: hosts.sh PROFILE [BIN_DIR]}
suite=vm-$kind bin=${2:-}
. "$(dirname "$(realpath "$0")")/guest.sh"

trait() { profiles_dir=$vm KEELSON_PROFILES=$kind profile "$1"; }
kernel_options=$(trait kernel) poll=5

make_machines() {
    local layers packages=${KEELSON_PACKAGES:-$programs/packages}
    if [ -n "${KEELSON_PACKAGES:-}" ]; then prepare_machines; else prepare deb; fi
    # shellcheck disable=SC2046
    layers=$(release=$(trait release) guest_layers $(trait packages))
    guest_create 2 "$layers" "$packages"/*.deb
    [ "$kind" != selinux ] || strip -o "$work/vm/usr/bin/csi-driver" "${CARGO_TARGET_DIR:-$repo/target}/debug/csi-driver"
    guest_make_disk "$(trait files)"
    machine_create c1 1
    machine_boot c1
    cp "$packages"/*.deb "$work/c1/keelson.deb"
    quietly machine c1 sh -c 'dpkg -i /keelson.deb && rm /keelson.deb'
}

init() { form_cluster c1 --config /dev/stdin < "$vm/init.yaml"; }

join_worker() {
    quietly guest sh -ec "$(trait check)"
    quietly guest sh -c "$(machine c1 kubeadm token create --print-join-command)"
    sed -n '/^warning/p' "$work/output"
    quietly k wait --for=condition=Ready node/vm --timeout=600s
}

# start_pod NAME NODE [SPEC]: SPEC has further fields in YAML, and `mounts` the container's volume mounts.
start_pod() {
    quietly k apply -f - << END
apiVersion: v1
kind: Pod
metadata: {name: $1, labels: {run: $1}}
spec: {nodeSelector: {kubernetes.io/hostname: $2},
  containers: [{name: main, image: "keelson.local/web:1", volumeMounts: [${mounts:-}]}], ${3:-}}
END
    quietly k wait --for=condition=Ready "pod/$1" --timeout=600s
}

image() {
    cp "$work/images/web.tar" "$work/c1/root/"
    quietly machine c1 kubeadm image import --all-nodes /root/web.tar
}

pods() {
    local name
    sed '/^---/,$d' "$here/claim.yaml" | quietly k apply -f -
    start_pod on-c1 c1
    mounts='{name: data, mountPath: /data}, {name: scratch, mountPath: /scratch}' start_pod on-vm vm \
        'volumes: [{name: data, persistentVolumeClaim: {claimName: data}}, {name: scratch, emptyDir: {}}]'
    for name in c1 vm; do quietly k expose pod "on-$name" --port 80; done
    quietly k create ingress web --rule 'c1.test/*=on-c1:80' --rule 'vm.test/*=on-vm:80'
}

traffic() {
    local name
    until_true 600 "DNS and a Service lead to the worker" equals 'Hello from on-vm' k exec on-c1 -- fetch on-vm
    until_true 300 "and to the control node" equals 'Hello from on-c1' k exec on-vm -- fetch on-c1
    for name in c1 vm; do
        until_true 300 "the worker's Ingress leads to $name" equals "Hello from on-$name" \
            outside curl --noproxy '*' -sSf --max-time 20 -H "Host: $name.test" http://10.98.7.2
    done
}

label_of() { k exec "$1" -- cat /proc/1/attr/current | tr -d '\0'; }

pods_check_passed() { machine c1 kubeadm status --all | grep -E '^vm +check/pods +Passed'; }

confined_pod_writes() {
    quietly guest sh -ec "$(trait check)"
    label_of on-vm | grep -E "$(trait label)"
    k exec on-vm -- sh -ec 'echo written | tee /scratch/file /dev/termination-log >> /data/file
        cat /etc/hosts /var/run/secrets/kubernetes.io/serviceaccount/token > /dev/null'
    until_true 600 "the cluster is healthy" machine c1 kubeadm status
    until_true 600 "the worker's probe reaches the other node" pods_check_passed
    no_guest_unit_crashed
}

apparmor_profiles_apply() {
    guest apparmor_parser --replace <<< 'profile no-tmp flags=(attach_disconnected) { file, network, capability, signal, deny /tmp/** w, }'
    start_pod strict vm 'securityContext: {appArmorProfile: {type: Localhost, localhostProfile: no-tmp}}'
    equals 'no-tmp (enforce)' label_of strict
    fails_with 'Permission denied' k exec strict -- touch /tmp/file
    k exec on-vm -- touch /tmp/file
    quietly k delete pod strict
}

# The claim has its pod's label, which restorecon keeps. A host path is not relabelled, so it gives another pod no access.
selinux_separates_volumes() {
    local dir
    dir=$(guest sh -c 'dirname /var/lib/keelson/local-storage/*/file')
    guest restorecon -R /var/lib/keelson
    shows "container_file_t:$(label_of on-vm | cut -d: -f4-)" guest stat -c %C "$dir"
    mounts='{name: data, mountPath: /data}' start_pod other vm "volumes: [{name: data, hostPath: {path: $dir}}]"
    fails_with 'Permission denied' k exec other -- cat /data/file
    equals written k exec on-vm -- cat /data/file
    quietly k delete pod other
}

# start_sharing NAME CONTEXT: a pod with this securityContext and the claim of selinux-mount.yaml.
start_sharing() {
    mounts='{name: data, mountPath: /data}' start_pod "$1" vm "terminationGracePeriodSeconds: 0, securityContext: {$2},
        volumes: [{name: data, persistentVolumeClaim: {claimName: labelled}}]"
}

mount_of() { k exec "$1" -- grep ' /data ' /proc/mounts; }
has_event() { k get events --field-selector "involvedObject.name=$1" | grep -F "$2"; }

# A CSI volume is mounted with its first pod's label. A pod with another label waits, also after a restart of the kubelet.
selinux_mounts_with_label() {
    local waiting
    guest sh -c 'cat > /root/admin.conf' < "$work/c1/etc/kubernetes/admin.conf"
    quietly guest systemd-run -E KUBECONFIG=/root/admin.conf csi-driver --name labels.test --kubelet /var/lib/kubelet --data /var/lib/csi
    quietly k apply -f - < "$vm/selinux-mount.yaml"
    start_sharing first 'seLinuxOptions: {level: "s0:c1,c2"}'
    shows 'context="system_u:object_r:container_file_t:s0:c1,c2"' mount_of first
    k exec first -- sh -c 'echo shared > /data/file'
    guest systemctl restart kubelet
    start_sharing same 'seLinuxOptions: {level: "s0:c1,c2"}'
    equals shared k exec same -- cat /data/file
    start_sharing another 'seLinuxOptions: {level: "s0:c3,c4"}' &
    waiting=$!
    until_true 300 "the other pod is told why it waits" has_event another 'conflicting SELinux labels'
    quietly k delete pod first same
    wait $waiting
    shows 'context="system_u:object_r:container_file_t:s0:c3,c4"' mount_of another
    quietly k delete pod another
    start_sharing recursive 'seLinuxOptions: {level: "s0:c5,c6"}, seLinuxChangePolicy: Recursive'
    k exec recursive -- touch /data/file
    mount_of recursive | grep -v ,context=
    shows container_file_t:s0:c5,c6 guest sh -c 'stat -c %C /var/lib/kubelet/pods/*/volumes/*csi/labelled/mount/file'
    quietly k delete pod recursive
    until_true 300 "the volume is unstaged" shows unstage guest tail -n 1 /var/lib/csi/calls
}

selinux_volumes() {
    selinux_separates_volumes
    selinux_mounts_with_label
}

claim_is_kept() { equals $'written\nwritten' k exec on-vm -- cat /data/file; }
reset_worker() { quietly guest kubeadm reset --force; }

run_steps make_machines guest_boot init join_worker image pods traffic confined_pod_writes "$(trait step)" \
    guest_reboot traffic confined_pod_writes claim_is_kept reset_worker
