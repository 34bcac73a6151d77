#!/usr/bin/env bash
# Cuts the power of a one-node cluster during `kubeadm init`, API writes, `kubeadm upgrade` and certificate renewal.
# No acknowledged write may be lost, no key, unit or configuration file may be empty, and each command must work again.
#   power-cuts.sh [BIN_DIR]      programs from BIN_DIR (default target/release); debug builds work too
# A cut kills qemu, which drops the guest's page cache. Between cuts, copies of the disk are checked as well.
# KEELSON_SEED chooses the cuts. Needs root, debootstrap, e2fsprogs and qemu-system-x86.
set -euo pipefail
here=$(dirname "$(realpath "$0")")
repo=$here/../../..
bin=${1:-${CARGO_TARGET_DIR:-$repo/target}/release}
base=${KEELSON_VM:-/var/lib/keelson/vm-power}
suite=power-cuts seed=${KEELSON_SEED:-1} qemu='' clock_days=0 cuts=0 copies=0 failed=()
# How long the guest may print nothing, in seconds.
silence_max=1800
# noauto_da_alloc turns off ext4's protection for programs that rename a file without syncing it.
ext4_options=noauto_da_alloc,noinit_itable
RANDOM=$seed
. "$here/../machines/assert.sh"
. "$here/../machines/steps.sh"

fail() { report_failure "error: $*"; exit 1; }

# The programs get a disk of their own, so that the one with /etc and /var is quick to copy.
make_disks() {
    local root=$work/root unit
    "$here/../machines/debian.sh" "$base" busybox-static linux-image-cloud-amd64 curl
    cp -al "$base" "$root"
    dpkg-deb -x "$("$repo/deploy/package/build.sh" --bin-dir "$bin" --out "$work" --format deb --no-compress)" "$root"
    install -D -t "$root/test" "$here"/{power-cuts-guest.sh,init.yaml,../machines/assert.sh}
    install -m 644 "$here/power-cuts.service" "$root/etc/systemd/system/"
    ln -s ../power-cuts.service "$root/etc/systemd/system/multi-user.target.wants/"
    rm -rf "${root:?}"/{boot,opt,etc/hostname,etc/fstab,etc/machine-id,var/log/journal,usr/lib/systemd/system-generators/*,var/cache/*} "$work"/*.deb
    echo 0123456789abcdef0123456789abcdef > "$root/etc/machine-id"
    # An initrd, udev and these units would take most of an emulated boot.
    cp "$root/usr/bin/busybox" "$root/test/"
    printf '#!/test/busybox sh\n/test/busybox mount -t devtmpfs dev /dev\n%s\nexec /sbin/init\n' \
        "/test/busybox mount -t ext4 -o $ext4_options /dev/nvme0n2 /usr" > "$root/test/init"
    chmod +x "$root/test/init"
    for unit in {getty,timers}.target e2scrub_reap.service systemd-udevd-{control,kernel}.socket \
        systemd-{udevd,udev-trigger,logind,sysusers,tmpfiles-setup-dev,update-utmp,update-utmp-runlevel,pstore}.service; do
        ln -sf /dev/null "$root/etc/systemd/system/$unit"
    done
    mv "$root/usr" "$work/usr"
    mkdir "$root/usr" "$work/usr/opt"
    ln -s usr/opt "$root/opt"
    mkfs.ext4 -q -J size=8 -d "$root" "$work/root.img" 2G > /dev/null
    mkfs.ext4 -q -d "$work/usr" "$work/usr.img" 4G > /dev/null
    rm -rf "${work:?}/usr" "$root"
    mkfifo "$work"/serial.{in,out}
    exec 3<> "$work/serial.in" 4<> "$work/serial.out"
}

# With -icount, the guest's clock follows the instructions it executes, so slow emulation trips no timeout.
boot() {
    qemu-system-x86_64 -accel tcg -icount shift=0 -cpu Westmere,+rdrand -m 2048 -nic none -display none -no-reboot \
        -rtc "base=$(date -u -d "+$clock_days days" +%FT%T)" -serial "file:$work/console" -serial "pipe:$work/serial" \
        -chardev "file,id=writes,path=$work/acknowledged,append=on" -serial chardev:writes \
        -device nvme,serial=disks -kernel "$base"/boot/vmlinuz-* \
        -drive "id=root,file=$work/root.img,format=raw,if=none,cache=unsafe" -device nvme-ns,drive=root \
        -drive "id=usr,file=$work/usr.img,format=raw,if=none,cache=unsafe" -device nvme-ns,drive=usr \
        -append "root=/dev/nvme0n1 rootwait rw rootflags=$ext4_options init=/test/init quiet console=ttyS0 panic=-1
            mitigations=off cryptomgr.notests apparmor=0 selinux=0 audit=0 init_on_alloc=0 norandmaps
            systemd.hostname=node1" < /dev/null &
    qemu=$!
    follow
    say "booted"
}

# follow [TEXT]: prints the guest's output until a line has the text, or else until the command has succeeded.
# With a text, the disk is checked after every line and every 15 s.
follow() {
    local line part end=$((SECONDS + silence_max))
    : > "$work/output"
    while :; do
        line=''
        until IFS= read -r -t 15 -u 4 part; do
            line+=$part
            kill -0 "$qemu" || fail "qemu has ended: $(tail "$work/console")"
            [ "$SECONDS" -lt "$end" ] || fail "the guest prints nothing"
            [ $# = 0 ] || check_running_disk
        done
        line+=${part%$'\r'} end=$((SECONDS + silence_max))
        echo "$line" >> "$work/output"
        [[ $line == *'"write-'* ]] || echo "    | $line"
        case $line in
            *"${1:-exit status 0}"*) return 0 ;;
            *'exit status '*) report_failure "the command in the guest failed" "$(tail -n 5 "$work/output")"; return 1 ;;
        esac
        [ $# = 0 ] || check_running_disk
    done
}

guest() { say "$*"; echo "$*" >&3; follow; }

# interrupt COMMAND TEXT...: runs a command, and cuts the power when it prints one of the texts, which the seed chooses.
interrupt() {
    local texts=("${@:2}")
    local text=${texts[RANDOM % ${#texts[@]}]}
    say "$1, until '$text'"
    echo "$1" >&3
    follow "$text"
    cut_power
}

cut_power() {
    kill -KILL "$qemu"
    wait "$qemu" 2> /dev/null || true
    qemu=''
    while read -r -t 0.1 -u 4; do :; done
    say "power cut $((++cuts))"
    cp --sparse=always "$work/root.img" "$work/copy.img"
    check_copy
}

# While qemu is stopped, its disk is as a cut would leave it.
check_running_disk() {
    [ "$work/root.img" -nt "$work/copy.img" ] || return 0
    kill -STOP "$qemu"
    while grep -qs '^State:.[RDS]' /proc/"$qemu"/task/*/status; do sleep 0.02; done
    cp --sparse=always "$work/root.img" "$work/copy.img"
    kill -CONT "$qemu"
    copies=$((copies + 1))
    check_copy
}

# The empty files in the copy once its journal is replayed. Those with a leading dot are unfinished and never read.
empty_files() {
    local dir
    e2fsck -p -E journal_only "$work/copy.img" > /dev/null || [ $? = 1 ] || return 1
    rm -rf "$work/files"
    for dir in etc/{kubernetes,cni,systemd/system,passwd,group} var/{backups,lib/kubelet/pki,lib/kubelet/config.yaml}; do
        mkdir -p "$work/files/${dir%/*}"
        echo "rdump /$dir $work/files/${dir%/*}"
    done | debugfs -f - "$work/copy.img" > /dev/null 2>&1
    [ -s "$work/files/etc/passwd" ] || return 1
    find "$work/files" -name '.*' -prune -o -type f -empty -printf '/%P\n'
}

check_copy() {
    local empty
    empty=$(empty_files) || fail "cannot read the disk"
    [ "$empty" = "${expected_empty:-}" ] || fail "the empty files are '$empty', not '${expected_empty:-}'"
}

acknowledged() { grep -oE 'write-[a-z0-9]+"' "$work/acknowledged" | sort; }
has_acknowledged() { [ "$(acknowledged | wc -l)" -ge "$1" ]; }

# A boot is expensive, so a failed check is reported and the run goes on.
check() { guest "$@" || failed+=("$* in step $current_step"); }
all_checks_passed() { [ ${#failed[@]} = 0 ] || { report_failure "checks have failed; see above" "${failed[@]}"; return 1; }; }

boot_and_check() {
    boot
    guest wait_for_api
    guest stored_writes
    acknowledged > "$work/expected"
    equals "" comm -23 "$work/expected" <(grep -oE 'write-[a-z0-9]+"' "$work/output" | sort)
    say "all $(acknowledged | wc -l) acknowledged writes are stored"
    check node_works
}

# The first cut also proves the method: a file that was not synced must be found empty.
# To save emulation time there are no add-ons, and only the upgrade installs the controller manager and the scheduler.
cuts_during_init() {
    local unsynced=/etc/systemd/system/unsynced.conf
    local init='kubeadm init --config /test/init.yaml --skip-phases addon,control-plane/controller-manager,control-plane/scheduler'
    boot
    guest "echo text > $unsynced; sync ${unsynced%/*}"
    expected_empty=$unsynced interrupt "$init" '"front-proxy-ca"' '"etcd/peer"' '"sa"' '"kubelet.conf"' 'Importing'
    boot
    guest "test -e $unsynced -a ! -s $unsynced; rm $unsynced; sync ${unsynced%/*}"
    say "the cut emptied a file that was not synced"
    interrupt "$init" '[upload-config]' '[mark-control-plane]' '[bootstrap-token]'
    boot
    guest "$init"
}

cut_during_writes() {
    guest start_writes 6000
    poll=1 until_true "$silence_max" "writes are acknowledged" has_acknowledged $((30 + RANDOM % 30))
    cut_power
    boot_and_check
    check pause_image_is_intact
}

cut_during_renewal() {
    interrupt 'start_writes 600; kubeadm certs renew all' 'for the admin to use' 'serving the Kubernetes API' 'liveness probes'
    boot_and_check
    guest kubeadm certs renew all
}

cut_during_upgrade() {
    guest install_another_release
    interrupt 'start_writes 120; kubeadm upgrade apply --yes' 'Restarting kube-'{store,apiserver}
    boot
    guest kubeadm upgrade apply --yes
}

cut_during_automatic_renewal() {
    clock_days=345
    guest "date -s '+$clock_days days'; touch /run/clock-set"
    interrupt renew_automatically 'the agent is renewing'
    boot_and_check
    check upgrade_is_complete
}

show_state() { [ -z "$qemu" ] || { kill -CONT "$qemu" && silence_max=180 guest 'journalctl --no-pager -n 60'; }; }

tear_down() {
    [ -z "$qemu" ] || kill -KILL "$qemu" || true
    if [ "$code" = 0 ]; then rm -rf "$work"; else echo "the disks are kept in $work" >&2; fi
}

command -v qemu-system-x86_64 > /dev/null || fail "qemu-system-x86_64 is missing"
mkdir -p "${base%/*}"
work=$(mktemp -d "$base.XXXXXX")
run_steps make_disks cuts_during_init cut_during_writes cut_during_renewal cut_during_upgrade cut_during_automatic_renewal \
    all_checks_passed
say "seed $seed: $cuts cuts, $copies more copies of the disk, $(acknowledged | wc -l) writes"
