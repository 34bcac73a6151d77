# shellcheck shell=bash disable=SC2154,SC2034
# The machines of a history; sourced, not run. The names of control nodes begin with c.

nodes() { printf '%s\n' "${!address[@]}" | sort -V; }
is_on() { [ -z "${off[$1]:-}" ]; }
kubeadm() { machine "$1" "$installed/kubeadm" "${@:2}"; }

# The control nodes that are switched on and set up.
control_nodes() {
    local name
    for name in $(nodes); do
        if [[ $name = c* ]] && is_on "$name" && grep -qs . "$work/$name/$conf/admin.conf"; then echo "$name"; fi
    done
}

first_control_node() { control_nodes | sed -n 1p; }

# A history may revoke admin.conf. The agent's kubeconfig does not exist before an adoption is finished.
kubeconfig_of() {
    local own=$work/$1/$conf/keelson-agent.conf
    if [ -s "$own" ]; then echo "$own"; else echo "$work/$1/$conf/admin.conf"; fi
}

# api ARGUMENT...: kubectl with the first control node's own API server.
api() {
    local name
    name=$(first_control_node)
    [ -n "$name" ] && outside kubectl --kubeconfig "$(kubeconfig_of "$name")" --server "https://${address[$name]}:6443" \
        --cache-dir "$work/cache" --request-timeout 20s "$@"
}

# blank_machine NAME ADDRESS
blank_machine() {
    local index
    if [ -e "$work/$1" ]; then umount "$work/$1" && rm -rf "$work/$1".{files,backups,journals,held,disabled}; fi
    for index in "${!lost[@]}"; do [ "${lost[index]}" != "$1" ] || unset 'lost[index]'; done
    unset "off[$1]"
    if [ -n "${is_upstream:-}" ]; then upstream_machine "$1" "${2##*.}"; else new_machine "$1" "${2##*.}"; fi
    if [ "$kind" = Adopted ] && [ -z "$is_upstream" ]; then install_upstream_images "$1" node; fi
    if [[ $kind = @(Adopted|OtherNetwork) ]]; then bridge_configuration "$1" "${1#?}"; fi
    install_release "$1" first
    set_address "$1" "$2"
    mkdir "$work/$1.journals"
}

# The gateway routes the other pod network.
set_address() {
    address[$1]=$2
    echo "$2" > "$work/$1.address"
    if [[ $kind = @(Adopted|OtherNetwork) ]]; then outside ip route replace "10.244.${1#?}.0/24" via "$2"; fi
}

# install_release NAME RELEASE: kubeadm tells releases by their files' times. In broken-UNIT, that unit does not start.
install_release() {
    local dir=$work/$1$installed unit=${2#broken-}
    touch -d "@$(cksum <<< "$2" | cut -c1-9)" "$dir/kube-scheduler"
    [ "$unit" != "$2" ] || return 0
    ln "$dir/$unit" "$dir/$unit.intact"
    # shellcheck disable=SC2016
    printf '#!/bin/sh\n[ -z "$NOTIFY_SOCKET" ] || { sleep 2; exit 1; }\nexec %s "$@"\n' "$installed/$unit.intact" | install /dev/stdin "$dir/$unit"
    broken=$dir/$unit
}

# A broken release lasts for one command.
mend_release() {
    [ -z "${broken:-}" ] || mv "$broken.intact" "$broken"
    broken=''
}

switch_off() {
    [[ $1 = c* ]] || expect_outage
    machine_off "$1"
    off[$1]=yes
}

boot() {
    switch_off "$1"
    machine_boot "$1"
    unset "off[$1]"
    until_true 60 "$1 has booted" shows default machine "$1" ip route
}

# systemd-nspawn exits when its machine reboots.
boot_rebooted() {
    local name pid
    for name in "${!address[@]}"; do
        read -r pid < "$work/$name.pid"
        if is_on "$name" && [ ! -e "/proc/$pid" ]; then boot "$name"; fi
    done
}

reboot_all() {
    local name
    for name in $(nodes); do switch_off "$name"; done
    for name in $(nodes); do boot "$name"; done
    needs_operator=''
}
