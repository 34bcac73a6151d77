#!/usr/bin/env bash
# Checks that a running pod keeps the volumes of its claims while the kubelet is upgraded, rolled back and upgraded again,
# and that their data survives every way of removing the pod's directory.
#   tests/system/node/upgrade.sh OLD_KUBELET
# Needs root and a loop device. A stand-in for mount.nfs binds a local directory.
set -euo pipefail
old=$(realpath "${1:?usage: upgrade.sh OLD_KUBELET}")

if [ "${2:-}" != --inside ]; then
    work=$(mktemp -d)
    truncate -s 1M "$work/disk"
    device=$(losetup --find --show "$work/disk")
    trap 'losetup -d "$device"; rm -rf "$work"' EXIT
    # shellcheck disable=SC2016 # The stand-in expands its arguments.
    printf '#!/bin/sh\nexec mount --bind "${1#*:}" "$2"\n' > "$work/mount.nfs"
    chmod 755 "$work/mount.nfs"
    PATH=$work:$PATH "$(dirname "$(realpath "$0")")/../../cluster.sh" "$(realpath "$0")" "$old" --inside "$work" "$device"
    exit
fi
. "$(dirname "$(realpath "$0")")/../machines/assert.sh"
cd "$3"
device=$4

with_errors() { "$@" 2>&1; }
# eventually EXPECTED COMMAND...
eventually() { poll=0.5 until_true 180 "${*:2}" equals "$1" with_errors "${@:2}" > /dev/null; }

# claim NAME SOURCE [MODE]: a claim and a volume of that name.
claim() {
    kubectl create -f - > /dev/null <<END
apiVersion: v1
kind: PersistentVolume
metadata: {name: $1}
spec:
  capacity: {storage: 1Mi}
  accessModes: [ReadWriteOnce]
  volumeMode: ${3:-Filesystem}
  claimRef: {namespace: default, name: $1}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}}
  $2
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: $1}
spec: {accessModes: [ReadWriteOnce], volumeMode: ${3:-Filesystem}, volumeName: $1, resources: {requests: {storage: 1Mi}}}
END
}

# The volumes `left` and `right` have each other's PersistentVolume, and `same` has the name of its own.
start_pod() {
    kubectl create -f - > /dev/null <<END
apiVersion: v1
kind: Pod
metadata: {name: app}
spec:
  terminationGracePeriodSeconds: 0
  volumes:
  - {name: a, persistentVolumeClaim: {claimName: plain}}
  - {name: same, persistentVolumeClaim: {claimName: same}}
  - {name: b, persistentVolumeClaim: {claimName: export}}
  - {name: left, persistentVolumeClaim: {claimName: right}}
  - {name: right, persistentVolumeClaim: {claimName: left}}
  - {name: c, persistentVolumeClaim: {claimName: block}}
  containers:
  - name: app
    image: keelson.local/web:1
    command: [sleep, "3600"]
    volumeDevices: [{name: c, devicePath: /block}]
    volumeMounts:
    - {name: a, mountPath: /1}
    - {name: same, mountPath: /2}
    - {name: b, mountPath: /3}
    - {name: left, mountPath: /4}
    - {name: right, mountPath: /5}
END
    pod=$KEELSON_DIR/kubelet/pods/$(kubectl get pod app -o jsonpath='{.metadata.uid}')
    has_volumes
}

has_volumes() {
    eventually 'plain nested same export right left ' \
        kubectl exec app -- sh -c 'test -b /block && cat /1/name /1/nested/name /[2-5]/name'
}

backup_paths() {
    cat "$pod"/volumes/*/{plain,same,export}/name && readlink "$pod"/volumeDevices/*/block
}

container() {
    kubectl get pod app -o jsonpath='{.status.containerStatuses[0].containerID}'
}

use_kubelet() {
    local pid
    pid=$(cat "$KEELSON_DIR/run/kubelet.pid")
    cp --remove-destination "$1" "$installed"
    kill "$pid"
    eventually "$installed" sh -c "readlink /proc/\$(cat $KEELSON_DIR/run/kubelet.pid)/exe"
}

# Changes the kubelet under the pod. The container must go on, and its successor must get the same volumes.
switch_to() {
    local before
    before=$(container)
    use_kubelet "$1"
    has_volumes
    [ "$1" = "$old" ] || eventually "plain same export $device" backup_paths
    [ "$(container)" = "$before" ] || { echo "FAILED: the container was restarted"; exit 1; }
    kill -KILL "$(head -n 1 "$(find /sys/fs/cgroup -path "*${before#*//}*" -name cgroup.procs -print -quit)")"
    eventually "$((++restarts))" kubectl get pod app -o jsonpath='{.status.containerStatuses[0].restartCount}'
    has_volumes
}

delete_pod() {
    kubectl delete pod app > /dev/null
    keeps_data
}

keeps_data() {
    eventually '' test ! -e "$pod"
    eventually 'plain nested same export right left ' cat {plain,plain/nested,same,export,right,left}/name
}

mkdir -p plain/nested same export left right
mount --bind plain plain
mount --make-shared plain
mount -t tmpfs tmpfs plain/nested
for name in plain plain/nested same export left right; do
    printf '%s ' "${name#*/}" > "$name/name"
done
for name in plain same; do claim "$name" "local: {path: $PWD/$name}"; done
for name in export left right; do claim "$name" "nfs: {server: localhost, path: $PWD/$name}"; done
claim block "local: {path: $device}" Block
installed=$(readlink "/proc/$(cat "$KEELSON_DIR/run/kubelet.pid")/exe")
cp "$installed" new

use_kubelet "$old"
restarts=0
start_pod
for kubelet in new "$old" new; do
    switch_to "$kubelet"
    echo "ok: a pod of the old kubelet under $kubelet"
done
delete_pod
echo "ok: the new kubelet removes it and keeps the data"

restarts=0
start_pod
switch_to "$old"
delete_pod
echo "ok: the old kubelet runs and removes a pod of the new one, and keeps the data"

use_kubelet new
start_pod
kill -STOP "$(cat "$KEELSON_DIR/run/kubelet.pid")"
kubectl delete pod app --force > /dev/null 2>&1
kill -KILL "$(cat "$KEELSON_DIR/run/kubelet.pid")"
keeps_data
echo "ok: a restarted kubelet removes an orphaned pod and keeps the data"

start_pod
"$(dirname "$(realpath "$0")")/../../../deploy/down.sh" --dir "$KEELSON_DIR" > /dev/null
keeps_data
echo "ok: down.sh and kubeadm reset keep the data"
