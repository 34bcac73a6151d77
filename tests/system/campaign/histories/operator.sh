# shellcheck shell=bash disable=SC2154
# An operator who knows which machines are lost, and otherwise runs only what the product names; sourced, not run.

journals() { find "$work/$1/$conf" "$work/$1.journals" -maxdepth 1 -name 'keelson-journal-*.json'; }

# The commands that a node's journals and its status name.
advice() {
    local problems
    problems=$(kubeadm "$1" status -o json 2> /dev/null | jq -r ".$1.problems[]?" || true)
    [ -z "$problems" ] || echo "$1: $problems" >&2
    grep -oE "run 'kubeadm (repair (member|address)|upgrade node)[^']*" <<< "$problems" | cut -d"'" -f2 || true
    if [[ $problems = *"repair quorum"* ]] && [ ${#lost[@]} != 0 ] && [ "$(nodes | grep ^c)" = "$1" ]; then echo kubeadm repair quorum; fi
    if [[ $problems = *"kubeadm reconnect"* ]]; then echo "kubeadm reconnect ${address[$(first_control_node)]}:6443"; fi
    # The node of --from may have moved. The error then names the plain command.
    journals "$1" | xargs -r jq -r .position.command | sed 's/upgrade apply/& --yes/; s/ --from .*//'
}

has_no_journals() {
    local name
    for name in $(nodes); do [ -z "$(journals "$name")" ] || return 1; done
}

# follow_advice CONDITION
follow_advice() {
    local end=$((SECONDS + 600)) name command
    # Advice on a machine that is still starting would be premature.
    kubeadm "$(first_control_node)" status --wait 20s > /dev/null 2>&1 || true
    until has_no_journals && [ ${#lost[@]} = 0 ] && "$1" > /dev/null; do
        [ $SECONDS -lt $end ] || { report_failure "the product's advice does not mend the cluster" "$(is_healthy)"; return 1; }
        for name in $(nodes); do
            while read -ra command && [ ${#command[@]} != 0 ]; do
                say "advice for $name: ${command[*]}"
                if attempt "$name" none "${command[@]:1}" < /dev/null; then rm -f "$work/$name.journals/keelson-journal-${command[1]}.json"; break; fi
            done <<< "$(advice "$name" | awk '!seen[$0]++')"
        done
        if [ ${#lost[@]} != 0 ] && api delete node "${lost[@]}" --ignore-not-found --wait=false; then lost=(); fi
        sleep 5
    done
}

store_is_whole() {
    local name
    for name in $(control_nodes); do
        machine "$name" "$installed/kube-store" status | jq -e 'all(.healthy and (.isLearner | not))' || return
    done
}

# Accidents strike only a whole store, as in the simulation.
mend_store() { store_is_whole > /dev/null || follow_advice store_is_whole; }
