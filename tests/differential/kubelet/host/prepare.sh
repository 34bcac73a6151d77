#!/bin/sh
# Prepares a test host, inside tests/harness/isolated.sh.
set -eu
cd /run/differential
# The addresses of scripted pods, at which the recorder answers probes.
ip route add local 10.80.0.0/12 dev lo
printf 'nameserver 192.0.2.53\nsearch host.test other.test.\noptions timeout:2 rotate\n' > resolv.conf
mkdir cni
mv pods.conflist cni
mkdir -p /var/lib/kubelet/seccomp
echo '{"defaultAction": "SCMP_ACT_ALLOW"}' > /var/lib/kubelet/seccomp/allow.json
