#!/usr/bin/env bash
# Runs one history of kubeadm's simulation on real machines. Each of its lines calls a function of the files below.
#   replay.sh LAYER HISTORY      LAYER is from layer.sh. With KEEP=1, the machines of a failed run stay.
# shellcheck disable=SC2034
set -euo pipefail
shopt -s nullglob
own=$(dirname "$(realpath "$0")")
layer=$(realpath "$1") history=${2:?usage: replay.sh LAYER HISTORY}
suite=history-$(basename "$history" .history) installed=/usr/lib/keelson/bin conf=etc/kubernetes
# The address of each node that is not lost, and the nodes that are switched off.
declare -A address=() off=()
# Lost nodes whose Node still exists.
lost=()
# Set while the operator may have to follow the product's advice. Otherwise the cluster must heal by itself.
needs_operator=''
report_file=${history%.*}.report
. "$own/../../machines/cluster.sh"
. "$here/upstream.sh"
for part in nodes start commands accidents holds checks operator; do
    # shellcheck source=/dev/null
    . "$own/$part.sh"
done

# Also for machines that are off.
show_state() {
    local name
    for name in $(nodes); do
        chroot "$work/$name" journalctl --directory /var/log/journal --no-pager -o short-precise > "${history%.*}.$name.log"
    done
}

tear_down() {
    end_jobs "$@"
    [[ $code != 0 && -n ${KEEP:-} ]] || machines_down
}

mapfile -t lines < <(sed 's/192\.0\.2\./10.98.7./g' "$history" | uniq)
STEPS='' run_steps "${lines[@]}" new_pod_reads_the_volume < /dev/null
say "$suite passed: $(grep -cE '^\S+ \S+ (succeeds|fails|any) ' "$history") commands, $(wc -l < "$work/answered") requests answered"
