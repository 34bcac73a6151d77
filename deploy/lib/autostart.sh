# shellcheck shell=bash disable=SC2154
# The systemd unit that starts the local cluster in the default directory after a reboot; sourced after local.sh, not run.
autostart_unit=/etc/systemd/system/keelson-local.service

can_autostart() { [ -d /run/systemd/system ] && [ "$dir" = "$default_dir" ]; }

# unit_word TEXT: quotes a word for a unit file.
unit_word() { sed 's/[\\"]/\\&/g; s/%/%%/g; s/.*/"&"/' <<< "$1"; }

enable_autostart() {
    local text
    text="# Written by deploy/up.sh and removed by deploy/down.sh.
[Unit]
Description=Keelson local cluster
Wants=network-online.target
After=network-online.target
RequiresMountsFor=$(unit_word "$repo") $dir

[Service]
Type=oneshot
RemainAfterExit=yes
Delegate=yes
TasksMax=infinity
LimitNOFILE=1048576
TimeoutStopSec=30s
Environment=HOME=/root $(unit_word "KEELSON_BIN=$(realpath "$bin")")
ExecStart=$(unit_word "$repo/deploy/up.sh") --no-build --no-sample

[Install]
WantedBy=multi-user.target"
    [ "$(cat $autostart_unit 2> /dev/null)" != "$text" ] || return 0
    echo "$text" > $autostart_unit
    systemctl --quiet enable "${autostart_unit##*/}"
    sync -f $autostart_unit
}

disable_autostart() {
    [ -e $autostart_unit ] || return 0
    systemctl --quiet disable "$@" "${autostart_unit##*/}"
    rm $autostart_unit
    systemctl daemon-reload
}
