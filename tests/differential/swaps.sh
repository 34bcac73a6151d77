#!/usr/bin/env bash
# Runs the scenarios on clusters that mix our components with upstream's. Without arguments, on all twelve swaps.
#   tests/differential/swaps.sh [ours:COMPONENT | upstream:COMPONENT]...
# ours:kubelet is our kubelet among upstream's components; upstream:kubelet is the reverse. The store is called etcd.
# Needs root, and the programs and packages that tests/run.sh builds and installs.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
components=(etcd kube-apiserver kube-controller-manager kube-scheduler kubelet kube-proxy)
[ $# -gt 0 ] || set -- "${components[@]/#/ours:}" "${components[@]/#/upstream:}"

failed=()
for swap; do
    [[ " ${components[*]} etcd-old " == *" ${swap#*:} "* ]] || { echo "unknown component in $swap" >&2; exit 2; }
    case $swap in
        ours:*) upstream=$(printf '%s\n' "${components[@]}" | grep -vx "${swap#*:}" | paste -sd,) ;;
        upstream:*) upstream=${swap#*:} ;;
        *) echo "$swap must start with ours: or upstream:" >&2; exit 2 ;;
    esac
    printf '\n--- %s\n' "$swap"
    tests/cluster.sh --upstream "$upstream" tests/scenarios/run.sh -j 6 \
        -E 'test(/^(scenarios::.*|faults::clients)$/)' || failed+=("$swap")
done
echo "$(($# - ${#failed[@]})) of $# swaps passed${failed[*]:+; failed: ${failed[*]}}"
[ ${#failed[@]} = 0 ]
