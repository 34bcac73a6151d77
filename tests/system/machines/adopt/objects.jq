# One line for each value of each object, without what the components report.
.items[]
| "\(.kind)/\(.metadata.namespace // "")/\(.metadata.name)" as $name
| del(.status, .metadata.resourceVersion, .metadata.managedFields)
| tostream | select(length == 2)
| "\($name) \(.[0] | map(tostring) | join(".")) \(.[1] | tojson)"
