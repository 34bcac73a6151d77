# shellcheck shell=bash disable=SC2154
# Functions of the node tests; sourced after machines/assert.sh. Pods report through files in $out.

# pod NAME SCRIPT [SPEC_FIELDS [CONTAINER_FIELDS [MOUNTS [VOLUMES]]]]: prints a pod that runs SCRIPT with its output in
# $out/NAME, appends "done", and then sleeps. It exits when something is written to the pipe $out/NAME.exit.
pod() {
    rm -f "$out/$1" "$out/$1.exit"
    mkfifo -m 666 "$out/$1.exit"
    cat << YAML
---
{apiVersion: v1, kind: Pod, metadata: {name: $1}, spec: {hostNetwork: ${host_network:-false}, ${3:+$3,}
  volumes: [{name: out, hostPath: {path: $out}}, ${6:-}],
  containers: [{name: c, image: "keelson.local/web:1", ${4:+$4,} volumeMounts: [{name: out, mountPath: /out}, ${5:-}],
    command: [sh, -c, "trap exit TERM; exec >> /out/$1 2>&1; $2; echo done; cat /out/$1.exit & wait"]}]}}
YAML
}

# data_pod NAME SCRIPT VOLUME_SOURCE [SPEC_FIELDS]: a pod with a volume at /data.
data_pod() { pod "$1" "$2" "${4:-}" '' '{name: data, mountPath: /data}' "{name: data, $3}"; }

# reports POD TEXT...: the pod's script ends, and has printed each text.
reports() {
    local text
    until_true "$limit" "$1 has run" grep -qx "done" "$out/$1"
    for text in "${@:2}"; do shows "$text" cat "$out/$1"; done
}

field() { kubectl get "$1" -o "jsonpath=$2"; }

# becomes OBJECT JSONPATH VALUE
becomes() { until_true "$limit" "$1 has $2 = '$3'" equals "$3" field "$1" "$2"; }

has_event() { until_true "$limit" "$1 has the event '$2'" shows "$2" kubectl get events --field-selector "involvedObject.name=$1"; }

signal() { kill "-$1" "$(cat "$dir/run/$2.pid")"; }

# run_steps STEP...: runs them all, and fails if one did. The caller defines diagnose.
run_steps() {
    local step code failed=0
    for step; do
        (set -e; "$step")
        code=$?
        say "$step: exit status $code"
        [ $code = 0 ] || { failed=1; diagnose; }
    done
    return $failed
}
