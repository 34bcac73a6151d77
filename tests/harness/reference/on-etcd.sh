#!/usr/bin/env bash
# Makes a directory of our programs in which kube-store is a real etcd: the unit's command line is the same.
#   on-etcd.sh etcd|etcd-old      etcd 3.5, or Debian 12's 3.4, which is too old for progress requests
# The programs come from $KEELSON_BIN. Prints the directory, to be the KEELSON_BIN of deploy/up.sh.
set -euo pipefail
name=${1:?usage: on-etcd.sh etcd|etcd-old}
bin=${KEELSON_BIN:?KEELSON_BIN must name the directory of our programs}
out=$bin/on-$name
"$(dirname "$(realpath "$0")")/mix.sh" "$out" "$name"
printf '%s\n' "$out"
