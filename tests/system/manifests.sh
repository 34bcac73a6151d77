#!/usr/bin/env bash
# The manifests directory of a running local cluster: order, pruning, broken files and a restart of the agent.
#   tests/cluster.sh tests/system/manifests.sh
set -euo pipefail
. "$(dirname "$(realpath "$0")")/machines/assert.sh"
dir=${KEELSON_DIR:?run this through tests/cluster.sh}/cluster-manifests poll=0.5
mkdir -p "$dir"
cd "$dir"

status() { "$KEELSON_DIR/bin/kubeadm" status --all || true; }
no_failure() { [[ $(status) = *keelson-agent* && $(status) != *manifests/* ]]; }
widgets() { kubectl get widgets -n shop -o jsonpath='{range .items[*]}{.metadata.name}={.spec.size} {end}'; }
widget() { printf -- '---\napiVersion: shop.example/v1\nkind: Widget\nmetadata: {name: %s, namespace: shop}\nspec: {size: %s}\n' "$@"; }
events() { kubectl get events --field-selector "reason=$1" -o jsonpath='{.items[*].message}'; }

# The objects come before what they need, in a file as Windows saves it.
{ printf '\xef\xbb\xbf'; widget a 1 b 1 c 1 | sed 's/$/\r/'; } > a.prune.yaml
echo '{"apiVersion": "v1", "kind": "List", "items": [{"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}}]}' > y.json
cat > z.yml << 'END'
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.shop.example}
spec:
  group: shop.example
  scope: Namespaced
  names: {kind: Widget, plural: widgets}
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema: {type: object, properties: {spec: {type: object, properties: {size: {type: integer}}}}}
END
for name in .a.prune.yaml.swp a.prune.yaml~ '#a.prune.yaml#' .#a.yaml a.yaml.bak; do echo '[' > "$name"; done
until_true 120 "objects follow their definition and namespace" equals 'a=1 b=1 c=1 ' widgets
until_true 60 "editors' files are ignored" no_failure

# b moves to a file that is broken, and c is dropped.
{ widget b 2; echo 'x: y: z'; } > moved.yaml
widget a 2 > a.prune.yaml
until_true 60 "the status has the broken file and line" shows "$dir/moved.yaml:6: mapping values" status
until_true 60 "so has an event" shows "$dir/moved.yaml:6: " events ManifestFailed
until_true 60 "the other file is applied" equals 'a=2 b=1 c=1 ' widgets
widget d 1 b '2, colour: red' > moved.yaml
until_true 60 "a rejected object is named" shows "$dir/moved.yaml:7: Widget shop/b: the field spec.colour is unknown" status
kubectl patch widget a -n shop --type merge -p '{"spec": {"size": 9}}' > /dev/null
kill -KILL "$(cat "$KEELSON_DIR/run/keelson-agent.pid")"
# Longer than the delay before pruning.
sleep 8
equals 'a=9 b=1 c=1 d=1 ' widgets
say "nothing is pruned beside a broken file, and a restart reverts no edit"

widget b 2 > moved.yaml
until_true 120 "after the fix, only the object that left the pruning file is deleted" equals 'a=9 b=2 d=1 ' widgets
until_true 60 "the status has no failure" no_failure
rm a.prune.yaml moved.yaml
until_true 60 "deleting the files prunes only on request" equals 'b=2 d=1 ' widgets

echo '{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, metadata: {name: "Team #1?"}}' > role.prune.yaml
until_true 60 "a name that needs escaping is applied" kubectl get clusterrole 'Team #1?'
rm role.prune.yaml
until_true 60 "and pruned" fails_with NotFound kubectl get clusterrole 'Team #1?'

cd ..
widget e 1 f 1 > "$dir/a.prune.yaml"
until_true 60 "a new file is applied" equals 'b=2 d=1 e=1 f=1 ' widgets
cp -a "$dir" "$dir.copy"
widget e 1 > "$dir.copy/a.prune.yaml"
mv "$dir" "$dir.old"
mv -T "$dir.copy" "$dir"
until_true 60 "a replaced directory prunes nothing" shows 'Widget shop/f' events ManifestKept
rm -r "$dir"
until_true 60 "nor does a deleted one" shows 'Widget shop/e' events ManifestKept
equals 'b=2 d=1 e=1 f=1 ' widgets
rm -r "$dir.old"
