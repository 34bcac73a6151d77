#!/usr/bin/env bash
# Moves the node to the addresses that the container was started with.
#   follow-address --needed     only tells by its status whether the node has to move
set -euo pipefail
record=/etc/kubernetes/keelson-node.json
# The repair changes the record early, so only this file shows that it has not finished.
unfinished=/var/lib/keelson-node/moving

has_address() { [ -n "$(ip -o address show to "$1")" ]; }

if [ "${1:-}" = --needed ]; then
    [ -e $record ] || exit 1
    [ ! -e $unfinished ] || exit 0
    for address in $(jq -r 'select(.unfinished == null).node |
        .address, (.kubeletExtraArgs[]? | select(.name == "node-ip").value | split(",")[])' $record); do
        has_address "$address" || exit 0
    done
    exit 1
fi

address=$(jq -er .node.address $record)
if ! has_address "$address"; then
    # Only a default route covers these reserved addresses. No packet is sent.
    if [[ $address = *:* ]]; then reserved=2001:2::1; else reserved=198.18.0.1; fi
    address=$(ip -j route get $reserved | jq -er '.[0].prefsrc')
fi
touch $unfinished
kubeadm repair address --address "$address"
rm $unfinished
echo "This node has moved to $address."
