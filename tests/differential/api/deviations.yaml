# Behaviour of upstream that Keelson does not copy. README.md describes the format; docs/reference/compatibility.md lists it for users.

wording:
  - reason: wording
    why: 'After an immutability error, upstream prints a diff of its internal Go structs, and Keelson the changed fields.'
    at: ''
    upstream: 'Forbidden: (pod updates may not change|spec(\.persistentvolumesource)? is immutable after creation)'
    ignore: '(?s)(previously negative\)|for bound claims|immutable after creation)\n.*'
  - {reason: wording, why: &why1 'Upstream quotes a rejected struct in its internal Go form, Keelson in its API form.',
     at: '', upstream: 'must be an allocated device in the claim$', ignore: 'value: .*: must be'}
  - {reason: wording, why: *why1, at: '', upstream: '^\w+: \S+ (Invalid|Duplicate|Unsupported) value: (\[?\{"[A-Z]|\{.*,"Spec":\{)'}
  - {reason: wording, why: &why2 'The order of fields in a quoted selector or patch result.',
     at: '', upstream: '^\w+: \S+ Invalid value: \{"matchLabels":'}
  - {reason: wording, why: *why2, at: '', upstream: '^\w+: patch: Invalid value: "(\{|map\[)', ignore: 'value: "(\{|map\[).*[\]}]"'}
  - {reason: wording, why: 'Of two malformed values in one request, each server reports the first in its own order of fields.',
     at: '', body: '(?s)("(2001-02-03|a!)".*){2}', upstream: 'parsing time |illegal base64',
     ignore: 'parsing time .*|(error decoding from json: )?illegal base64 .*'}
  - {reason: wording, why: 'An empty list or map is quoted as null.',
     at: '', upstream: '^\w+: \S+ (Invalid|Unsupported) value: (\{\}|\[\]|null)', ignore: ' value: (\{\}|\[\]|null)'}
  - {reason: wording, why: 'In a dry run, upstream names a storage key without its prefix.',
     at: '', upstream: 'Code: 4, Key: /', ignore: 'Code: 4, Key: (/registry)?'}
  - {reason: upstream-bug, shownBy: listed/upstream-bugs,
     why: 'The error names 262144 bytes, although the limit is 1024.',
     at: '', upstream: 'tachError.message: Too long: may not be more than 262144', ignore: '262144|1024'}
  - {reason: upstream-bug, shownBy: 'Pod/status JsonPatch /status/containerStatuses/0/user={"linux":{"gid":0,"uid":-1}}',
     why: 'A status cannot hold a 32-bit UID. Fixed after 1.36.',
     at: '', upstream: 'user\.linux\.uid: .* between 0 and 2147483647', ignore: 'between 0 and \d+'}

differences:
  - reason: wording
    why: 'Both drop the field. Keelson says so.'
    at: ^warning$
    keelson: '"(strategy|preferredHolder|dataSourceRef) was dropped: the \w+ feature is disabled"$'
  - {reason: wording, why: 'Both refuse the request. Keelson checks a new claim for admin access only if it is otherwise valid.',
     case: ^ResourceClaim, at: ^error$, upstream: 'adminAccess: Forbidden: admin access to devices requires'}
  - {reason: wording, why: 'Both refuse a dnsConfig without name servers. Keelson checks the rest too, because an update may excuse that error.',
     case: '(?s)/dnsConfig/nameservers=(null|\[\])|^listed/dependent-errors', at: ^error$, upstream: ^$, keelson: '^\w+: \S*spec\.dnsConfig\.(options|searches)'}
  - {reason: wording, why: 'Both refuse the signing request. Upstream checks its name only if it is otherwise valid.',
     case: '(?s)^CertificateSigningRequest.*=.* /\S+=|^listed/dependent-errors', body: '(?s)"(name|generateName)":"(\.\.?"|[^"]*[%/])', at: ^error$,
     upstream: ^$, keelson: '(?s)^\w+: metadata\.(name|generateName): .*: may not (contain|be) '}
  - {reason: wording, why: 'Both refuse repeated ports. Upstream has given them one node port, and reports that as repeated too.',
     case: '^Service.* Create.*/spec/ports=\[', at: ^error$, upstream: 'spec\.ports\[\d+\]\.nodePort: Duplicate value: \*$'}
  - {reason: wording, why: 'Both refuse the addresses. Upstream adds the error of its dual-stack check.',
     at: ^error$, upstream: 'failed to check for dual stack'}
  - {reason: wording, why: 'If no alternative matches, each server picks the closest one to report in its own way.',
     case: '^custom (schemas|versions)', body: '"(anyOf|oneOf)"', at: ^error$, either: '^\w+: \S+\.default\b'}

  - {reason: released-feature, why: &why3 'With its gate on, upstream would also require spec.os for a stop signal.',
     case: /stopSignal=, at: '/(f:)?stopSignal$', upstream: ^$}
  - {reason: released-feature, why: *why3, case: /stopSignal=, at: /lifecycle$, upstream: ^$, keelson: '^\{"stopSignal":"[^"]*"\}$'}
  - {reason: released-feature, why: *why3, case: /stopSignal=, at: ^(code|error)$, keelson: '\.stopSignal: '}

  - reason: upstream-bug
    shownBy: 'LimitRange Create /spec/limits=[]'
    why: &why4 'Upstream tells an empty list, map or byte string from an absent one only until it stores the object, and only in JSON. A write that changes nothing can therefore move ownership, raise the generation or be refused. The ownership of one field differs: alone, or as all that a manager owns.'
    case: &empty '[A-Za-z]"?[=:](\[\]|\{\}|\{"[^"]+":null\})|caBundle"?[=:]""'
    at: ^/metadata/managedFields
    either: '(^|"fieldsV1":)(\{("\.":\{\},)?"([^"\\]|\\.)+":)*\{\}+($|,"manager":)'
  - {reason: upstream-bug, shownBy: 'NetworkPolicy JsonPatch /spec/podSelector/matchExpressions=[]',
     why: *why4, case: *empty, at: ^/metadata/generation$, upstream: ^2$, keelson: ^1$}
  - reason: upstream-bug
    shownBy: 'ConfigMap/immutable JsonPatch /binaryData={}'
    why: *why4
    case: *empty
    at: ^(code|error)$
    upstream: 'Forbidden: cannot be set|claims may not be set|Overhead set without|binaryData: Forbidden|at least one Policy'
  - {reason: upstream-bug, shownBy: 'PersistentVolumeClaim/bound JsonPatch /spec/resources/requests={}',
     why: *why4, case: '^PersistentVolumeClaim/bound.*/requests(=\{\}|/storage=null)', at: ^error$, keelson: spec is immutable}
  - {reason: upstream-bug, shownBy: listed/upstream-bugs,
     why: &why5 'It answers 500 or panics: for a patch that merges two empty lists, and for some invalid input.',
     at: ^code$, upstream: ^500 no elements in any of the given slices, keelson: '^[24]'}
  - {reason: upstream-bug, shownBy: listed/upstream-bugs,
     why: *why5, at: ^code$, upstream: '^500 (\[target|duplicate nodePort|(invalid )?resource name)', keelson: ^4}
  - {reason: upstream-bug, shownBy: listed/upstream-bugs,
     why: *why5, body: selectableFields, at: ^code$, upstream: ^599, keelson: ^422}
  - {reason: upstream-bug, shownBy: 'Job/indexed JsonPatch /spec/completions=null',
     why: *why5, case: ^Job/indexed, at: ^code$, upstream: ^599, keelson: '^422.*spec.completions: Required'}
  - reason: upstream-bug
    shownBy: 'Service/node-port Create /spec/ports/0/nodePort=101'
    why: &why6 'Its dry run differs from the real request: it does not check the node port range, and echoes selfLink.'
    case: '^Service.*[nN]odePort"?[=:](-?1|101|65536|2147483647)\b'
    at: ^(code|error)$
    alongside: 'port is not in the valid range'
    either: 'port is not in the valid range|^FieldValue'
  - {reason: upstream-bug, shownBy: 'ConfigMap JsonPatch /metadata/selfLink="a"',
     why: *why6, body: selfLink, at: ^/metadata/selfLink$, keelson: ^$}
  - {reason: upstream-bug, shownBy: 'Pod/status Create /status/qosClass="Guaranteed"',
     why: &why7 'It lets a client choose a new pod''s QoS class, and empty pod-level resources hide the containers''.',
     case: '^Pod/status Create.*/status/qosClass=', at: ^/status/qosClass$, keelson: BestEffort}
  - {reason: upstream-bug, shownBy: listed/upstream-bugs,
     why: *why7, case: '^Pod.*/spec/resources|^listed/upstream-bugs', at: ^/status/qosClass$, upstream: ^"BestEffort"$, keelson: Burstable|Guaranteed}
  - {reason: upstream-bug, shownBy: 'Pod/status JsonPatch /status/containerStatuses/0/user={"linux":{"gid":0,"uid":4000000000}}',
     why: 'A status cannot hold a 32-bit UID.',
     at: ^(code|error)$, upstream: 'user\.linux\.uid: Invalid value: [2-4]\d{9}: must be between'}
  - {reason: upstream-bug, shownBy: 'ServiceAccount Create /secrets/0/name=null',
     why: 'It drops all of managedFields if a list item lacks its key.',
     case: '^(ServiceAccount.*/secrets|(FlowSchema|PriorityLevel).*conditions)', at: ^/metadata/managedFields$, upstream: ^$}
  - {reason: upstream-bug, shownBy: 'ReplicationController JsonPatch /spec/template/spec/nodeSelector={"beta.kubernetes.io/os":"linux"}',
     why: 'An update of a ReplicationController gets the warnings of the old template instead of the new one.',
     case: '^ReplicationController [^C]', at: ^warning$, upstream: ^$, keelson: '"spec\.template\.'}
  - reason: upstream-bug
    shownBy: listed/shared-fields
    why: 'If an apply empties a custom resource''s list or map in which another manager has a share, it leaves null there and refuses its own result.'
    case: ^(histories of schemas|listed/shared-fields)
    at: ^code$
    upstream: '^FieldValueTypeInvalid: spec\.(list|map): Invalid value: "null": '
    keelson: ^$
  - reason: timing
    why: 'Merging into a list of strings that has duplicates sometimes reorders it. Only a JSON patch creates duplicates here.'
    case: ^patches
    after: '"op":"(add|copy|replace)","path":"/metadata/finalizers/'
    body: 'finalizers":\["'
    at: '^/metadata/finalizers/\d$'
    upstream: '^".+"$'
    keelson: '^".+"$'
  - {reason: upstream-bug, shownBy: listed/upstream-bugs,
     why: 'It accepts an array as the default of an object that has a format.',
     case: ^(custom schemas|listed), body: '"default":\[.*"format":', at: ^code$, upstream: ^$, keelson: 'default: .*must be of type object: "array"'}
  - {reason: upstream-bug, shownBy: listed/upstream-bugs,
     why: 'It refuses the default of an untyped value for a format that it does not recognize, and ignores in objects.',
     case: ^(custom schemas|listed), body: x-kubernetes-(preserve-unknown-fields|int-or-string), at: ^code$,
     upstream: '\.default\S*: .* must be of type colour: "(int64|float64)?"$', keelson: ^$}
  - {reason: upstream-bug, shownBy: 'PersistentVolume/iscsi Create /spec/flexVolume={"driver":"a"}',
     why: 'It does not count flexVolume as a second source.',
     at: ^(code|error)$, alongside: '[sS]pec.flexVolume: Forbidden', either: '[sS]pec.flexVolume'}
  - {reason: upstream-bug, shownBy: 'PersistentVolume/local JsonPatch /spec/nodeAffinity/required/nodeSelectorTerms/0/matchExpressions/0/key=""',
     why: 'It takes an emptied node affinity key for the renaming of a beta label, and reports only the invalid key.',
     case: '^PersistentVolume/local.*/key=(""|null)', at: ^error$, keelson: 'nodeAffinity: .*field is immutable'}
  - {reason: upstream-bug, shownBy: listed/upstream-bugs,
     why: 'It refuses every update of a Service that an older release stored with a needless externalTrafficPolicy.',
     case: ^(stored forms|listed), at: ^code$, upstream: 'may only be set for externally-accessible services$', keelson: ^$}
  - {reason: upstream-bug, shownBy: 'ResourceClaim Table /status/reservedFor=null',
     why: &why8 'It cannot print a ResourceClaim''s status as a table, and adds a cell without a column to IPAddresses.',
     case: '^ResourceClaim Table.*/status', at: ^code$, upstream: ^406 only the following media types, keelson: ^(200|400|422|500 strconv.ParseUint)}
  - {reason: upstream-bug, shownBy: 'IPAddress Table /metadata/labels={"a":"b"}',
     why: *why8, case: ^IPAddress, at: ^/rows/0/cells$, upstream: ',"\d+[smh]\w*"\]$', keelson: '^\["[^"]*","[^"]*"\]$'}
