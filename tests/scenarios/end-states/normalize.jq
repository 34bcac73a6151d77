def varies: test("([tT]ime|Timestamp|At|[uU]id|ID|IP|IPs|hash|resourceVersion|namespace|nodeName)$|^(ip|matchFields)$");

def normalize:
  if type == "object" then to_entries | sort_by(.key) | map(if (.key | varies) and .value then .value = "*" else . end) | from_entries
  elif type == "string" then gsub("-[bcdfghj-np-tv-z24-9]{5,10}\\b"; "-*") | gsub("^10\\.[0-9.]+$"; "*")
  else . end;

.items[]
| del(.apiVersion, .spec.template, .data)
# 1.34 lacks this field.
| del(.status.terminatingReplicas)
# It also lacks the totals of a pod, which are empty here.
| del(.status.resources | select(. == {}))
# Its gate for this default is off.
| if .kind == "StatefulSet" then del(.spec.updateStrategy.rollingUpdate.maxUnavailable | select(. == 1)) else . end
# It gives no reason for this condition.
| del(.status.conditions[]? | select(.type == "PodReadyToStartContainers") | .reason, .message)
# The only annotation here is last-change-trigger-time, which depends on the last event.
| if .kind | startswith("Endpoint") then del(.metadata.annotations) else . end
# The number of updates depends on timing.
| if .kind == "EndpointSlice" then del(.metadata.generation) else . end
| if .status.conditions then .conditions = (.status.conditions | sort_by(.type)) | del(.status.conditions) else . end
| walk(normalize)
| "\(.kind)/\(.metadata.name)" as $object
| del(.kind) | to_entries[] | "\($object) \(.key): \(.value | tojson)"
