#!/usr/bin/env bash
# Moves the node if the container was started with other addresses than it had before.
set -euo pipefail
record=/etc/kubernetes/keelson-node.json
# The repair changes the record early, so only this file shows that it has not finished.
unfinished=/var/lib/keelson-node/moving

has_address() { [ -n "$(ip -o address show to "$1")" ]; }

[ -z "$(jq -r '.unfinished // empty' $record)" ] || exit 0
old=$(jq -er .node.address $record)
for address in "$old" $(jq -r '.node.kubeletExtraArgs[]? | select(.name == "node-ip").value | split(",")[]' $record); do
    has_address "$address" || touch $unfinished
done
[ -e $unfinished ] || exit 0

new=$old
if ! has_address "$old"; then
    # Only a default route covers these reserved addresses. No packet is sent.
    if [[ $old = *:* ]]; then reserved=2001:2::1; else reserved=198.18.0.1; fi
    new=$(ip -j route get $reserved | jq -er '.[0].prefsrc')
fi
kubeadm repair address --address "$new"
rm $unfinished
echo "This node has moved to $new."
