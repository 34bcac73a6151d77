# Custom resources: pruning, defaults, validation, transition rules, managed fields and printer columns.
suites:
  - name: custom resources
    depth: 5
    setup: |
      POST %{crds} %{crd} %{columns}, "subresources": {"status": {}}, "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": %{fields}, "status": %{fields} %{end}
      WAIT %{probes}
      POST %{probes} {%{probe}, "metadata": {"name": "stored"}, "spec": {"set": [1, 3], "keyed": [{"a": "a", "b": 3}], "text": "a"}}
    case: '%{write}'
    teardown: DELETE %{crds}/probes.example.com

rules:
  probes: |
    /apis/example.com/v1/probes
  probe: |
    "apiVersion": "example.com/v1", "kind": "Probe"
  write: |
    POST %{probes}?dryRun=All {%{probe}, "metadata": {"name": "new"}, "spec": {%{field}, %{field}}}
    TABLE %{probes}?dryRun=All {%{probe}, "metadata": {"name": "new"}, "spec": {%{field}}}
    PATCH %{probes}/stored?dryRun=All {"spec": {%{field}}}
    PATCH %{probes}/stored/status?dryRun=All {"status": {%{field}}}
  column: |
    "name": "Column", "type": "string", "jsonPath"
  columns: |
    "additionalPrinterColumns": [{%{column}: ".spec.list[-1:]"}, {%{column}: ".spec.list[0:2]"}, {%{column}: ".spec.list[*]"}, {%{column}: ".spec.keyed[?(@.a=='a')].b"}, {%{column}: ".spec.keyed..b"}, {%{column}: ".spec['text','number']"}, {%{column}: ".spec.free"}]
  fields: |
    {"type": "object", "properties": {%{plainFields}, %{openFields}, %{listFields}, %{keyedField}}}
  plainFields: |
    "text": {"type": "string", "default": "x"}, "number": {"type": "number", "nullable": true, "maximum": 2}, "port": {"x-kubernetes-int-or-string": true}, "map": {"type": "object", "additionalProperties": {"type": "integer", "default": 1}}
  openFields: |
    "free": {"x-kubernetes-preserve-unknown-fields": true}, "any": {"type": "object", "additionalProperties": true}, "closed": {"type": "object", "additionalProperties": false}, "embedded": {"type": "object", "x-kubernetes-embedded-resource": true, "x-kubernetes-preserve-unknown-fields": true}
  listFields: |
    "list": {"type": "array", "items": {"x-kubernetes-preserve-unknown-fields": true}}, "set": {"type": "array", "x-kubernetes-list-type": "set", "items": {"type": "integer"}, "x-kubernetes-validations": [{"rule": "self == oldSelf"}]}
  keyedField: |
    "keyed": {"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["a"], "items": {"type": "object", "properties": {"a": {"type": "string", "default": "a"}, "b": {"type": "integer", "x-kubernetes-validations": [{"rule": "self >= oldSelf"}]}}}}
  field: |
    "%{fieldName}": %{value}
    "%{fieldName}": null
    "%{fieldName}": {"a": %{value}}
    "list": [%{value}, %{value}]
    "set": [%{small}, %{small}]
    "keyed": [{"a": %{text}, "b": %{small}}, {"b": %{small}}]
    "embedded": {"apiVersion": %{text}, "kind": "Pod", "metadata": {"name": %{text}, "labels": {"a": %{text}}, "other": 1}}
  small: |
    1
    3
  fieldName: |
    text
    number
    port
    map
    free
    any
    closed
    embedded
    list
    set
    keyed
    unknown
