#!/usr/bin/env bash
# Makes a lone container a cluster of one node, unless it is one already.
set -euo pipefail
record=/etc/kubernetes/keelson-node.json
# The user may mount this file.
config=/etc/keelson-node/kubeadm.yaml

unfinished=absent
[ ! -e $record ] || unfinished=$(jq -r '.unfinished // empty' $record)
if [ -n "$unfinished" ]; then
    # The address may have changed since the interrupted attempt, which handed out no kubeconfig.
    [ "$unfinished" != init ] || kubeadm reset --force
    addons=$(< /run/keelson-node/create-cluster)
    kubeadm init --config $config ${addons:+"--addons=$addons"} --skip-token-print --skip-phases show-join-command
fi
echo "To use the cluster, run: docker exec $HOSTNAME kubeconfig > kubeconfig"
