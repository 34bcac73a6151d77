#!/usr/bin/env bash
# Process 1 of a worker of the local cluster, in new network, mount, UTS and PID namespaces. The worker ends with it.
#   worker-init.sh WORKER_DIR
set -euo pipefail
. "$(dirname "$0")/cgroups.sh"
name=${1##*/}

if [ $# = 1 ]; then
    enter_cgroups "keelson-$name"
    exec unshare --cgroup "$0" "$1" --entered
fi

# The host's stub resolver listens on a loopback address, which the worker cannot reach.
resolvers=$(cat /run/systemd/resolve/resolv.conf 2> /dev/null || cat /etc/resolv.conf 2> /dev/null || true)
resolv_conf=$(realpath -m /etc/resolv.conf)
mount_cgroups
for path in /run /var/lib/cni /var/log/containers; do
    mkdir -p $path
    mount -t tmpfs -o mode=755 tmpfs $path
done
[ -e "$resolv_conf" ] || install -D /dev/null "$resolv_conf"
echo "$resolvers" > /run/resolv.conf
mount --bind /run/resolv.conf "$resolv_conf"
mount --make-rshared /
echo "$name" > /proc/sys/kernel/hostname
echo 1 > /proc/sys/net/ipv4/ip_forward
# So that kubeadm finds this node without flags.
ln -s "$1" /run/keelson-local
touch "$1/run/ready"
# The shell reaps orphans while it waits.
while :; do sleep infinity || true; done
