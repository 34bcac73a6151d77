# CRDs, valid and invalid. A default makes the server validate a value against its schema in the same request.
suites:
  - name: custom schemas
    depth: 6
    case: '%{define} %{schema} %{end}'
  - name: custom versions
    depth: 4
    case: '%{define} {"type": "object", "properties": {"a": %{scalar}}}}, %{root}}}, %{version}}]}}'
  - name: custom formats
    depth: 4
    case: '%{define} {"type": "string", %{formatted}} %{end}'
  - name: custom patterns
    depth: 5
    case: '%{define} {"type": "string", "pattern": %{"regex"}, "default": %{text}} %{end}'

rules:
  crds: |
    /apis/apiextensions.k8s.io/v1/customresourcedefinitions
  crd: |
    {"metadata": {"name": "probes.example.com"}, "spec": {"group": "example.com", "scope": "Cluster", "names": {"plural": "probes", "kind": "Probe"}, "versions": [{"name": "v1", "served": true, "storage": true,
  define: |
    POST %{crds}?dryRun=All %{crd} "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec":
  end: |
    }}}}]}}
  scalar: |
    {"type": "string"}
    {"type": "integer"}
    {"type": "number"}
    {"type": "boolean"}
    {"x-kubernetes-int-or-string": true}
  schema: |
    %{scalar}
    {%{typed}}
    {%{typed}, %{keyword}}
    {%{typed}, %{keyword}, %{keyword}}
    {%{typed}, %{constraint}, "default": %{value}}
  typed: |
    "type": "string"
    "type": "integer"
    "type": "number"
    "x-kubernetes-preserve-unknown-fields": true
    "x-kubernetes-int-or-string": true, "anyOf": [{"type": "integer"}, {"type": "string"}]
    "type": "array", "items": %{schema}
    "type": "array", "x-kubernetes-list-type": "set", "items": %{schema}
    "type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["a"], "items": {"type": "object", "required": ["a"], "properties": {"a": %{schema}}}
    "type": "object", "properties": {"a": %{schema}, "b": %{scalar}}
    "type": "object", "additionalProperties": %{schema}
    "type": "object", "x-kubernetes-embedded-resource": true, "properties": {"metadata": %{scalar}, "a": %{schema}}
  keyword: |
    %{constraint}
    "default": %{value}
    "type": ""
    "type": "null"
    "nullable": true
    "uniqueItems": true
    "description": "text"
    "id": "a"
    "$ref": "#/a"
    "$schema": "a"
    "additionalProperties": false
    "additionalProperties": true
    "additionalItems": false
    "patternProperties": {"a": {}}
    "items": [{}]
    "format": "colour"
    "x-kubernetes-preserve-unknown-fields": false
    "x-kubernetes-preserve-unknown-fields": true
    "x-kubernetes-int-or-string": true
    "x-kubernetes-embedded-resource": true
    "x-kubernetes-list-type": "map"
    "x-kubernetes-list-type": "bag"
    "x-kubernetes-list-map-keys": ["a", "a", "c"]
    "x-kubernetes-map-type": "atomic"
    "anyOf": [{%{keyword}}]
    "not": {"properties": {"a": {%{keyword}}}}
    "x-kubernetes-validations": [{"rule": "self == oldSelf", %{ruleField}}]
    "x-kubernetes-validations": [{"rule": "self == self", %{ruleField}}]
  ruleField: |
    "message": "no"
    "message": " "
    "messageExpression": "1"
    "reason": "Other"
    "fieldPath": ".a"
    "fieldPath": "['b']"
    "optionalOldSelf": false
  constraint: |
    "minimum": 2
    "maximum": 1, "exclusiveMaximum": true
    "multipleOf": 2
    "minLength": 2
    "maxLength": 1
    "minItems": 1
    "maxItems": 1
    "minProperties": 2
    "maxProperties": 0
    "required": ["b"]
    "pattern": "^b"
    "enum": ["ab", 3, {"a": 1}]
    "allOf": [{%{constraint}}, {%{constraint}}]
    "anyOf": [{%{constraint}}, {%{constraint}}]
    "oneOf": [{%{constraint}}, {%{constraint}}]
    "not": {%{constraint}}
  value: |
    1
    3
    1.5
    "a"
    "ab"
    true
    []
    {}
    [%{value}, %{value}]
    {"a": %{value}}
    {"a": %{value}, "b": null}
  root: |
    "title": "root"
    %{keyword}
    %{typed}
    "properties": {"metadata": {"type": "object", "properties": {"name": {"type": "string", %{keyword}}}}}
    "properties": {"metadata": {"type": "object", "description": "a"}}
  version: |
    "deprecated": true, "deprecationWarning": %{text}
    "subresources": {"status": {}}
    "subresources": {"scale": {"specReplicasPath": %{path}, "statusReplicasPath": %{path}, "labelSelectorPath": %{path}}}
    "selectableFields": [{"jsonPath": %{path}}, {"jsonPath": %{path}}]
    "additionalPrinterColumns": [{"name": "A", "type": "string", "format": %{text}, "jsonPath": %{path}}]
  path: |
    ".spec.a"
    ".spec"
    ".status.a"
    ".metadata.name"
    "spec"
    ".spec['a']"
    ""
  text: |
    "a"
    ""
    "ab"
    "A1"
    "a b"
    "a\nb"
    "é"
    "<a>"
    "a-]"
    "{"
  regex: |
    %{atom}
    %{atom}%{regex}
    ^%{regex}$
    %{atom}%{repeat}%{regex}
    %{group}%{regex})%{repeat}
    %{regex}|%{regex}
    [%{atom}%{atom}]
    [^%{atom}-%{atom}]
  group: |
    (
    (?:
    (?i:
    (?s-m:
    (?P<n>
    (?!
    (?<=
  repeat: |
    *
    +?
    ?
    {2}
    {0,40}
    {,2}
    {1001}
    *+
  atom: |
    a
    b
    .
    -
    ]
    {
    &&
    é
    \w
    \S
    \D
    \b
    \z
    \<
    \pL
    \P{Lu}
    \p{Latin}
    \p{Nope}
    \x41
    \141
    \1
    \Qa-\E
    \u00e9
    [:alpha:]
    (?i)a
  formatted: |
    "format": "hostname", "default": "%{host}"
    "format": "email", "default": "%{host}@%{host}"
    "format": "email", "default": "%{host} <a@%{host}>"
    "format": "uri", "default": "%{host}:%{host}"
    "format": "uri", "default": "https://%{host}/%{host}"
    "format": "duration", "default": "%{span}%{span}"
    "format": "date", "default": "%{day}"
    "format": "date-time", "default": "%{day}%{clock}"
    "format": "ipv4", "default": "%{address}"
    "format": "ipv6", "default": "%{address}"
    "format": "cidr", "default": "%{address}/08"
    "format": "cidr", "default": "%{address}/64"
    "format": "%{format}", "default": "%{sample}"
    "format": "%{format}", "default": "%{sample}%{host}"
  host: |
    a
    example.com
    my-host
    1
    é
    A_b
    a b
    a+b
    %{host}.%{host}
    %{host}-%{host}
    %{host}.
    %{host}:80
  span: |
    1h
    2d
    3 weeks
    1.5s
    -1m
    1y
    0
    x
  day: |
    2019-02-28
    2019-02-29
    20190228
    9999-12-31
  clock: |
    T10:00:00Z
    t10:00:00.5z
    T10:00:00+01:00
    T24:00:00Z
    T10:00:60Z
    T10:00:00
  address: |
    192.0.2.1
    192.0.2.01
    192.0.2
    2001:db8::1
    ::ffff:192.0.2.1
    fe80::1%eth0
  format: |
    byte
    uuid
    uuid3
    uuid4
    isbn
    isbn10
    creditcard
    ssn
    hexcolor
    rgbcolor
    mac
    bsonobjectid
    password
  sample: |
    YR==

    8B0D1F2E8f7e-4c0a-9a3c-0123456789ab
    0-8044-2957-X
    978-0321751041
    4111 1111 1111 1111
    000-12-3456
    000123456
    #fA0
    rgb(0, 10,255)
    00-00-5e-00-53-01
    0123456789abcdef01234567
