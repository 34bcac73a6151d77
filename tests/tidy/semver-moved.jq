# Takes a release's rustdoc JSON, and today's in $current. Removes the items that a module now re-exports from another
# crate under their old name or by the same glob, because cargo-semver-checks would report them as missing.
def modules: .paths as $paths | .index[] | select(.inner.module) | {id: (.id | tostring), path: $paths[.id | tostring].path};
def exported_name: if .inner.use.is_glob then .inner.use.source + "::*" else .inner.use.name // .name end;

$current[0] as $new
| [$new | modules | .path as $path | $new.index[.id].inner.module.items[] | $new.index[tostring]
    | select(.visibility == "public" and .inner.use != null and $new.index[.inner.use.id | tostring] == null)
    | {key: ($path + [exported_name] | join("::")), value: true}]
| from_entries as $moved
| input as $old
| reduce ($old | modules) as $m ($old;
    .index[$m.id].inner.module.items |= map(select($moved[$m.path + [$old.index[tostring] | exported_name] | join("::")] | not)))
