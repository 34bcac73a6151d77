# shellcheck shell=bash disable=SC2154
# The steps of faults.sh for the kubelet's local work: static pods, logs, and running without the API server.
manifests=$dir/manifests

# manifest NAME SCRIPT [SPEC_FIELDS]
manifest() { host_network=true pod "$@" | tail -n +2; }

starts() { grep -c "done" "$out/$1"; }

is_gone() { fails_with NotFound kubectl get pod "$1"; }

containerd_cli() { ctr -a "$dir/run/containerd/containerd.sock" -n k8s.io "$@"; }

# import_image NAME: an image of its own, which cannot run.
import_image() {
    local work=$out/image-$1
    mkdir "$work"
    echo "$1" > "$work/name"
    tar -C "$work" -cf "$work/layer.tar" name
    jq -n --arg id "sha256:$(sha256sum < "$work/layer.tar" | cut -c -64)" --arg arch "$(dpkg --print-architecture)" \
        '{architecture: $arch, os: "linux", rootfs: {type: "layers", diff_ids: [$id]}}' > "$work/config.json"
    echo "[{\"Config\": \"config.json\", \"RepoTags\": [\"keelson.local/$1:1\"], \"Layers\": [\"layer.tar\"]}]" > "$work/manifest.json"
    tar -C "$work" -c manifest.json config.json layer.tar | containerd_cli images import - > /dev/null
}

log_directory() { echo "$(sed -n 's/^podLogsDir: //p' "$out/config.yaml")"/default_"$1"_*/c; }

# own_kubelet FLAG...: replaces the supervisor's kubelet with one that has these flags instead of --kubeconfig.
own_kubelet() {
    local pid command
    pid=$(cat "$dir/run/kubelet.pid")
    mapfile -t command < <(tr '\0' '\n' < "/proc/$pid/cmdline" | grep -v -e '^--kubeconfig=' -e '^--bootstrap-kubeconfig=')
    signal STOP supervisor
    kill -KILL "$pid"
    until_true "$limit" "the kubelet has stopped" fails_with refused curl -v --noproxy '*' http://127.0.0.1:10248/healthz
    "$KEELSON_BIN/kubelet" "${command[@]:1}" "$@" >> "$dir/log/kubelet.log" 2>&1 &
    # shellcheck disable=SC2064
    trap "kill -KILL $!; signal CONT kube-apiserver; signal CONT supervisor" EXIT
    until_true "$limit" "the kubelet is healthy" curl -sf --noproxy '*' http://127.0.0.1:10248/healthz
}

manifests_are_read_without_events() {
    evict_with
    mkdir -p "$manifests"
    manifest linked true > "$out/linked.yaml"
    ln -s "$out/linked.yaml" "$manifests/linked.yaml"
    reports linked
    mount -t tmpfs cover "$manifests"
    sleep 25
    umount "$manifests"
    sleep 25
    equals 1 starts linked
    mv "$manifests" "$manifests.off"
    until_true "$limit" "the pod goes with its directory" is_gone linked-node1
    mkdir "$manifests"
    manifest fresh true > "$manifests/fresh.yaml"
    reports fresh
    rm -r "$manifests/fresh.yaml" "$manifests.off"
}

# The first version ignores SIGTERM, and its mirror stays until it has been killed.
backup_of_a_manifest_is_ignored() {
    local first
    mkdir -p "$manifests"
    manifest app "trap '' TERM; echo first" 'terminationGracePeriodSeconds: 15' > "$manifests/app.yaml"
    becomes pod/app-node1 '{.status.phase}' Running
    first=$(field pod/app-node1 '{.metadata.uid}')
    cp "$manifests/app.yaml" "$manifests/app.yaml.bak"
    sed -i "s/trap '' TERM; echo first/echo second/" "$manifests/app.yaml"
    sleep 5
    equals "$first Running" field pod/app-node1 '{.metadata.uid} {.status.phase}'
    equals 1 starts app
    until_true "$limit" "the second version has a mirror" shows second field pod/app-node1 '{.spec}'
    reports app second
    equals 2 starts app
    rm "$manifests/app.yaml.bak" "$manifests/app.yaml"
    until_true "$limit" "the mirror goes" is_gone app-node1
}

deleted_log_is_reopened() {
    run_pod talker true
    rm "$(log_directory talker)/0.log"
    until_true "$limit" "the log is back" kubectl logs talker
    rm -r "$(log_directory talker)"
    until_true "$limit" "the log's directory is back" kubectl logs talker
    delete pod talker
}

summary_has_available_memory() {
    local available
    pod limited true 'nodeName: node1' 'resources: {limits: {memory: 64Mi}}' | create
    reports limited
    available='[.pods[] | ., .containers[] | .memory | select(.availableBytes) | .availableBytes + .workingSetBytes]'
    kubectl get --raw /api/v1/nodes/node1/proxy/stats/summary > "$out/summary"
    equals '[67108864,67108864]' jq -c "$available" "$out/summary"
    equals '["pods"]' jq -c '[.node.systemContainers[] | select(.memory.availableBytes) | .name]' "$out/summary"
    delete pod limited
}

# Only the image that no pod has named may go. Logs and volumes of pods that the kubelet has not heard of stay.
kubelet_starts_without_the_api_server() {
    local init='initContainers: [{name: i, image: "keelson.local/web:1", command: [sh, -c, "echo done > /out/early; sleep 9999"],
        volumeMounts: [{name: out, mountPath: /out}]}], terminationGracePeriodSeconds: 1'
    evict_with 'evictionHard: {imagefs.available: 40Mi}
containerLogMaxSize: 1Ki'
    import_image later
    import_image unused
    pod early true "nodeName: node1, $init" | sed '/name: c,/s/web:1/later:1/' | create
    data_pod keeper 'echo kept > /data/file' 'emptyDir: {}' 'nodeName: node1' | create
    run_pod job 'exec echo done' 'restartPolicy: Never'
    reports early
    reports keeper
    until_true "$limit" "the image is recorded" grep later "$dir/kubelet/pod_images.json"
    signal STOP kube-apiserver
    signal KILL kubelet
    sleep 3
    until_true "$limit" "the kubelet is healthy" curl -sf --noproxy '*' http://127.0.0.1:10248/healthz
    fails_with 500 curl -fsS --noproxy '*' http://127.0.0.1:10248/readyz
    seq 1000 >> "$(log_directory keeper)/0.log"
    until_true "$limit" "the log is rotated" shows 0.log. ls "$(log_directory keeper)"
    leave_available 30
    until_true "$limit" "the unused image is removed" omits unused containerd_cli images list -q
    sleep 60
    shows later containerd_cli images list -q
    test -e "$(log_directory job)/0.log"
    shows kept grep -r kept "$dir/kubelet/pods" --include file
    steady_answers
    rm "$disk/foreign"
    signal CONT kube-apiserver
    are_spared keeper
}

standalone_kubelet_runs_static_pods() {
    evict_with
    mkdir -p "$manifests"
    own_kubelet
    manifest alone true > "$manifests/alone.yaml"
    reports alone
    end_container alone
    until_true "$limit" "the container restarts" equals 2 starts alone
    rm "$manifests/alone.yaml"
    until_true "$limit" "the pod is removed" equals '' containerd_cli containers list -q 'labels."io.kubernetes.pod.name"==alone-node1'
    # The kubelet cannot know whether the cluster's pods are still wanted.
    steady_answers
}

static_pods_start_before_the_certificate_is_signed() {
    evict_with
    mkdir -p "$manifests"
    signal STOP kube-apiserver
    own_kubelet --bootstrap-kubeconfig="$KUBECONFIG" --kubeconfig="$out/issued.conf" --cert-dir="$out/issued"
    manifest first true > "$manifests/first.yaml"
    reports first
    test ! -e "$out/issued.conf"
    signal CONT kube-apiserver
    becomes pod/first-node1 '{.status.phase}' Running
    rm "$manifests/first.yaml"
    start_pod joined
    are_spared joined
}
