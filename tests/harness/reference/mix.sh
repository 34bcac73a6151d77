#!/usr/bin/env bash
# Fills OUT with the programs of $KEELSON_BIN, but with upstream's in place of the named ones. The units stay the same.
#   mix.sh OUT [etcd|etcd-old|kube-apiserver|kube-controller-manager|kube-scheduler|kubelet|kube-proxy|slow-pass]...
# slow-pass keeps our controller manager, and shortens the interval of its slow pass.
# etcd and etcd-old (3.4, without progress requests) replace kube-store. Use OUT as the KEELSON_BIN of deploy/up.sh.
set -euo pipefail
out=${1:?usage: mix.sh OUT [PROGRAM]...}
bin=${KEELSON_BIN:?KEELSON_BIN must name the directory of our programs}
fetch=$(dirname "$(realpath "$0")")/fetch.sh
mkdir -p "$out"
# Not symbolic links, because kubeadm looks for the other programs beside its own file.
for program in "$bin"/{kube,cloud-,cluster-dns,keelson-}*; do
    [ ! -x "$program" ] || [ -d "$program" ] || ln -f "$program" "$out/" 2> /dev/null || cp --remove-destination "$program" "$out/"
done

# replace NAME PROGRAM ARGUMENTS: ARGUMENTS is shell code.
replace() {
    rm "$out/$1"
    printf '#!/bin/bash\nexec %q %s\n' "$2" "$3" > "$out/$1"
    chmod 755 "$out/$1"
}

for name in "${@:2}"; do
    # shellcheck disable=SC2016 # The wrapper expands its arguments.
    case $name in
        # Before 3.6 this flag had another name.
        etcd | etcd-old) replace kube-store "$("$fetch" "$name")/etcd" '"${@/#--watch-progress-/--experimental-watch-progress-}"' ;;
        # Conntrack limits are read-only in a network namespace.
        kube-proxy) replace "$name" "$("$fetch" kubernetes)/$name" '"$@" --conntrack-max-per-core=0' ;;
        kube-apiserver | kube-controller-manager | kube-scheduler | kubelet) replace "$name" "$("$fetch" kubernetes)/$name" '"$@"' ;;
        slow-pass)
            mkdir "$out/ours" && ln "$out/kube-controller-manager" "$out/ours/"
            replace kube-controller-manager "$(realpath "$out")/ours/kube-controller-manager" '"$@" --min-resync-period=2s'
            ;;
        *) echo "unknown program $name" >&2; exit 2 ;;
    esac
done
