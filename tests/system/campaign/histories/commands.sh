# shellcheck shell=bash disable=SC2154,SC2034
# The kubeadm commands of a history; sourced, not run. Most take NAME EXPECTED FAULT.
# EXPECTED is the simulation's result: succeeds, fails or any. FAULT is none, or KIND:STEP:STEPS.

# has_reached NAME STEP STEPS: the running command's journal is as far. Real plans have more steps, for the add-ons.
has_reached() {
    local journal text
    for journal in "$work/$1/$conf"/keelson-journal-*.json; do
        text=''
        [ "$journal" -nt "$work/began" ] || continue
        read -r text 2> /dev/null < "$journal" || true
        if [[ $text =~ \"number\":([0-9]+),\"steps\":([0-9]+) ]] && ((BASH_REMATCH[1] * $3 >= $2 * BASH_REMATCH[2])); then return 0; fi
    done
    return 1
}

# strike NAME KIND. The command may have ended just now.
strike() {
    say "fault: $2"
    # shellcheck disable=SC2016
    case $2 in
        power) boot "$1" ;;
        kill) machine "$1" bash -c 'kill -KILL -- -$(< /run/command.pid)' || true ;;
        writes) machine "$1" bash -c 'prlimit --fsize=0 --pid $(< /run/command.pid)' || true ;;
    esac
}

# attempt NAME FAULT ARGUMENT...
attempt() {
    local fault step steps command
    IFS=: read -r fault step steps <<< "$2"
    touch "$work/began"
    # shellcheck disable=SC2016
    (machine "$1" setsid --wait sh -c 'trap "" XFSZ; echo $$ > /run/command.pid; exec "$@"' - "$installed/kubeadm" "${@:3}" 2>&1 |
        sed -u 's/^/    /') &
    command=$!
    while [ -e /proc/$command ]; do
        if [ "$fault" != none ] && has_reached "$1" "$step" "$steps"; then
            strike "$1" "$fault"
            fault=none
        fi
        if [ "$fault" = none ]; then sleep 0.5; else sleep 0.05; fi
        boot_rebooted
    done
    wait $command
}

run() {
    local result=succeeds
    [ "$2" != any ] || needs_operator=yes
    attempt "$1" "${@:3}" ${broken:+--health-timeout=30s} || result=fails
    mend_release
    [ "$2" = any ] || [ "$2" = $result ] || { report_failure "the command $result, but in the simulation it $2"; return 1; }
}

# Whether the node's record says that init, join or restore has finished.
is_set_up() { jq -e '.unfinished == null' "$work/$1/$conf/keelson-node.json" > /dev/null 2>&1; }

# run_to_end NAME FAULT ARGUMENT...: after a fault, a second run must finish the command.
run_to_end() {
    ! attempt "$@" || return 0
    [ "$2" != none ] || return 1
    case $3 in
        join | restore) ! is_set_up "$1" || return 0 ;;&
        join) [ -e "$work/$1/$conf/keelson-node.json" ] || delete_node "$1" ;;
        reset | restore) ;;
        *) poll=5 until_true 300 "the nodes are back" is_healthy ;;
    esac
    attempt "$1" none "${@:3}"
}

checksums() { find "$work/$1"/{"$conf",etc/systemd/system} -type f \( -name '*.service' -o -name 'keelson-[jnr]*.json' \) -exec cksum {} + | sort; }

dry_run() {
    local before
    before=$(checksums "$1")
    attempt "$1" none "${@:2}" --dry-run || true
    mend_release
    equals "$before" checksums "$1"
}

write_edit() { echo "${*:2}" > "$work/$1/root/edit.yaml"; }
delete_node() { until_true 120 "the Node $1 is deleted" api delete node "$1" --ignore-not-found --wait=false; }

# back_up NAME whole|without-files: backups of 0.3.0 hold none of the operator's files.
back_up() {
    local file
    file=$(kubeadm "$1" backup)
    echo "$file" >> "$work/$1.backups"
    cp "$work/objects" "$work/objects.saved"
    touch "$work/admins" && cp "$work/admins" "$work/admins.saved"
    save_holds "$1" "$2"
    cp "$work/$1$file" "$programs/backup.tar"
    [ "$2" = whole ] || without_files "$work/$1$file" "$programs/backup.tar"
}

restore() {
    expect_outage
    cp "$work/objects.saved" "$work/objects"
    cp "$work/admins.saved" "$work/admins"
    run_to_end "$1" "$3" restore /usr/local/bin/backup.tar
    expect_saved_holds "$1"
    # The backup also brings back the Nodes of machines that were lost earlier.
    until_true 120 "the API answers" api get nodes
    mapfile -t lost < <(api get nodes -o name | cut -d/ -f2 | grep -vxFf <(nodes))
    needs_operator=yes
}

# The node has a backup in the store's directory. The last control node has no store to leave.
reset() {
    local options=() kept=$work/$1/var/lib/etcd/backups/manual.tar
    [[ $1 = c* ]] || expect_outage
    [ "$(control_nodes)" != "$1" ] || { expect_outage; options=(--skip-phases remove-etcd-member); }
    install -D "$programs/backup.tar" "$kept"
    run_to_end "$1" "$3" reset --force "${options[@]}"
    rm -d "$kept" "${kept%/*}"
    rm -f "$work/$1.journals"/*
    [ ${#options[@]} != 0 ] || delete_node "$1"
}

join_cluster() {
    local source options=()
    source=$(first_control_node)
    if [[ $1 = c* ]]; then
        quietly kubeadm "$source" init phase upload-certs --upload-certs --certificate-key "$key"
        options=(--control-plane --certificate-key "$key")
    fi
    run_to_end "$1" "$3" join "${address[$source]}:6443" --token "$token" --discovery-token-unsafe-skip-ca-verification "${options[@]}"
}

upgrade_cluster() {
    # It refuses while the node's settings differ from the stored ones.
    attempt "$1" none upgrade cluster --dry-run || attempt "$1" none upgrade node
    run_to_end "$1" "$3" upgrade cluster --yes --batch-size 2 --config /root/edit.yaml
}

reboot_others() {
    expect_outage
    run_to_end "$1" "$3" maintain --yes --batch-size 2 --reboot --selector "kubernetes.io/hostname!=$1"
}

rotate() { run_to_end "$1" "$3" certs rotate-ca --yes --grace-period 1s --stop-after "$4"; }
