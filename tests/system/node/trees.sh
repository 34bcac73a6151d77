#!/usr/bin/env bash
# A pod fills each kind of writable volume with a tree 100,000 deep, a pipe, a sparse file and a link to the root, and is deleted.
# No program may restart or gain more than 50 MiB, the space must return, and another pod must start meanwhile.
#   DRIVERS=target/debug tests/cluster.sh --addons local-storage tests/system/node/trees.sh
set -euo pipefail
work=$(realpath "$KEELSON_DIR")/trees
# The kubelet deletes the first three, and the add-on the next two. The kubelet walks the others, but their data must stay.
volumes=(disk memory sub-path claim ephemeral csi local host)

fail() { echo "FAILED: $*" >&2; exit 1; }

# Prints the name, process ID and peak memory in KiB of each program.
programs() {
    local file
    for file in "$KEELSON_DIR"/run/{kube,keelson}*.pid; do
        echo "$(basename "$file" .pid) $(cat "$file") $(awk '/^VmHWM/ { print $2 }' "/proc/$(cat "$file")/status")"
    done
}

# The pod NAME mounts all volumes, and has its fsGroup applied to them.
run_pod() {
    local claim='{accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}'
    kubectl create -f - > /dev/null << END
apiVersion: v1
kind: Pod
metadata: {name: $1}
spec:
  terminationGracePeriodSeconds: 1
  securityContext: {runAsUser: 1000, fsGroup: $2}
  containers:
  - name: c
    image: keelson.local/web:1
    command: [busybox, sleep, '6000']
    volumeMounts: [$(for name in "${volumes[@]}"; do echo -n "{name: $name, mountPath: /$name, subPath: '${name/#[^s]*/}'}, "; done)]
  volumes:
  - {name: disk, emptyDir: {sizeLimit: 1Gi}}
  - {name: memory, emptyDir: {medium: Memory}}
  - {name: sub-path, emptyDir: {}}
  - {name: claim, persistentVolumeClaim: {claimName: claim}}
  - {name: ephemeral, ephemeral: {volumeClaimTemplate: {spec: $claim}}}
  - {name: csi, persistentVolumeClaim: {claimName: csi}}
  - {name: local, persistentVolumeClaim: {claimName: local}}
  - {name: host, hostPath: {path: $work/host}}
END
    kubectl wait --for=condition=Ready "pod/$1" --timeout=300s > /dev/null
}

create_claims() {
    local spec='accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}'
    kubectl create -f - > /dev/null << END
{apiVersion: storage.k8s.io/v1, kind: CSIDriver, metadata: {name: trees.example.com}, spec: {fsGroupPolicy: File}}
---
{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: csi}, provisioner: trees.example.com, volumeBindingMode: WaitForFirstConsumer}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: local}
spec:
  {accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, storageClassName: manual, local: {path: $work/local},
    nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}}}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: claim}, spec: {$spec}}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: csi}, spec: {$spec, storageClassName: csi}}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: local}, spec: {$spec, storageClassName: manual}}
END
}

fill() {
    # shellcheck disable=SC2016
    kubectl exec writer -- busybox sh -ec 'cd "$0"; path=$(printf d/%.0s $(busybox seq 1000)); busybox mkdir t
        for i in $(busybox seq 100); do busybox mkdir -p n/$path; busybox mv t n/$path; busybox mv n t; done
        busybox mkfifo pipe; busybox truncate -s 100G sparse; busybox ln -s / root' "/$1"
}

mkdir -p "$work"/{host,local} && chmod 777 "$work/host"
"$DRIVERS/csi-driver" --name trees.example.com --kubelet "$KEELSON_DIR/kubelet" --data "$work/csi" > "$work/driver.log" 2>&1 &
driver=$!
trap 'kill $driver' EXIT
kubectl wait --for=create serviceaccount/default > /dev/null
create_claims
run_pod writer 2000
before=$(programs)
for name in "${volumes[@]}"; do fill "$name"; done
kubectl get --raw "/api/v1/nodes/$(kubectl get pod writer -o 'jsonpath={.spec.nodeName}')/proxy/stats/summary" > /dev/null
mapfile -t deleted < <(kubectl get pv -o 'jsonpath={range .items[?(@.metadata.name!="local")]}{.spec.local.path}{.spec.hostPath.path}{"\n"}{end}' | grep .)
[ ${#deleted[@]} = 2 ] || fail "the add-on has ${#deleted[@]} volumes, not 2"
deleted+=("$KEELSON_DIR/kubelet/pods/$(kubectl get pod writer -o 'jsonpath={.metadata.uid}')")
ls -d "${deleted[@]}" > /dev/null

kubectl delete pod/writer pvc/claim --wait=false > /dev/null
sleep 3
kubectl run other --image keelson.local/web:1 > /dev/null
kubectl wait --for=condition=Ready pod/other --timeout=120s > /dev/null
[[ -e ${deleted[0]} || -e ${deleted[1]} || -e ${deleted[2]} ]] || fail "the other pod started only after the cleanup"
for path in "${deleted[@]}"; do
    # shellcheck disable=SC2016
    timeout 600 sh -c 'while [ -e "$0" ]; do sleep 1; done' "$path" || fail "$path is still there"
done

kubectl create -f - > /dev/null <<< '{"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "claim"},
    "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}}'
run_pod reader 3000
groups=$(kubectl exec reader -- busybox stat -c %g /{csi,local,host}/t/d/d | xargs)
[ "$groups" = '3000 3000 0' ] || fail "the groups of the kept trees are $groups"
kubectl delete pod reader --timeout=300s > /dev/null

join <(echo "$before") <(programs) | while read -r name pid peak new_pid new_peak; do
    echo "$name gained $(((new_peak - peak) / 1024)) MiB"
    [ "$pid" = "$new_pid" ] || fail "$name has restarted"
    [ $((new_peak - peak)) -le $((50 * 1024)) ] || fail "$name has grown too much"
done
