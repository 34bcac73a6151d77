# Takes two libraries' rustdoc JSON. Adds the second one's items to the first and points the re-exports at them,
# because cargo-semver-checks does not follow a re-export into another crate.

# Adds $offset to every item's and crate's number, except that the library's own crate stays 0.
def renumber($offset):
    def numbers: walk(if type == "number" then . + $offset else . end);
    def crate: if .crate_id == 0 then . else .crate_id += $offset end;
    def entries(value): with_entries({key: (.key | tonumber + $offset | tostring), value: (.value | value)});
    {
        index: (.index | entries(crate | .id += $offset | .links = {} | (.inner, .visibility) |= numbers)),
        paths: (.paths | entries(crate)),
        external_crates: (.external_crates | entries(.))
    };
def name: "\(.kind) \(.path | join("::"))";

input as $library
| (input | renumber([$library.index, $library.paths, $library.external_crates | keys[] | tonumber] | max + 1)) as $other
| reduce ($other | keys[]) as $table ($library; .[$table] += $other[$table])
| .paths as $paths
| ([$paths | to_entries[] | select(.value.crate_id == 0) | {key: (.value | name), value: (.key | tonumber)}] | from_entries) as $own
| .index |= with_entries(
    $paths[.value.inner.use.id? | tostring] as $source
    | if $source != null and $source.crate_id != 0 then .value.inner.use.id |= ($own[$source | name] // .) else . end)
