#!/usr/bin/env bash
# Makes the root file system that test machines are copied from: Debian 12 with systemd and containerd, as an
# operator would install it, and nothing of ours.
#   base.sh DIR      KEELSON_BASE_PACKAGES names further packages, separated by commas
set -euo pipefail
base=${1:?usage: base.sh DIR}
"$(dirname "$(realpath "$0")")/debian.sh" "$base" "busybox-static${KEELSON_BASE_PACKAGES:+,$KEELSON_BASE_PACKAGES}"
command -v systemd-nspawn > /dev/null ||
    { apt-get -qq update; DEBIAN_FRONTEND=noninteractive apt-get -qq install -y --no-install-recommends systemd-container > /dev/null; }
exec 9> "$base.lock"
flock 9
made_by=$(sha256sum < "$0")
[ "$(cat "$base/.done" 2> /dev/null)" != "$made_by" ] || exit 0
ln -sf /dev/null "$base/etc/systemd/system/systemd-resolved.service"
mkdir -p "$base/etc/systemd/system/containerd.service.d" "$base/etc/containerd" "$base/usr/local/sbin"

# In a machine made by nspawn the cgroup v1 controllers are mounted read-only; a real machine's are not.
cat > "$base/usr/local/sbin/writable-cgroups" <<'SCRIPT'
#!/bin/sh
for controller in cpu cpuacct cpuset memory devices freezer blkio pids; do
    dir=/sys/fs/cgroup/$controller
    [ -d "$dir" ] || continue
    # Lazily, because systemd may have one of its files open.
    while umount --lazy "$dir" 2> /dev/null; do :; done
    mount -t cgroup -o "$controller" cgroup "$dir"
done
exit 0
SCRIPT
chmod 755 "$base/usr/local/sbin/writable-cgroups"
printf '[Service]\nExecStartPre=/usr/local/sbin/writable-cgroups\n' \
    > "$base/etc/systemd/system/containerd.service.d/cgroups.conf"
cat > "$base/etc/containerd/config.toml" <<'CONFIG'
version = 2
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "keelson.local/pause:1"
  restrict_oom_score_adj = true
  disable_hugetlb_controller = true
  tolerate_missing_hugetlb_controller = true
  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = "/usr/lib/cni"
    conf_dir = "/etc/cni/net.d"
CONFIG
echo "$made_by" > "$base/.done"
