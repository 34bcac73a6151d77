# One line for each value of each object, without what the components report.
def rights: {((.apiGroups // [""])[] + "/" + (.resources // .nonResourceURLs)[]
    + "/" + (.resourceNames // [""])[] + ":" + .verbs[]): true};

.items[]
| "\(.kind)/\(.metadata.namespace // "")/\(.metadata.name)" as $name
| del(.status, .metadata.resourceVersion, .metadata.managedFields)
# An aggregated role's rules have no fixed order, so each of its rights gets a line.
| if .aggregationRule then .grants = (.rules | map(rights) | add) | del(.rules) else . end
| tostream | select(length == 2)
| "\($name) \(.[0] | map(tostring) | join(".")) \(.[1] | tojson)"
