# Behaviour of upstream that Keelson deliberately does not copy. docs/compatibility.md lists it for users.

wording:
  # Upstream quotes a rejected struct in its internal Go form, Keelson in its API form.
  - 'value: .*: must be an allocated device in the claim'
  - 'value: (\[?\{.*\}\]?|"(\{|map\[).*[\]}]"|null|\[\])'
  # The layout of the diff after an immutability error.
  - '(?s)(previously negative\)|for bound claims|immutable after creation)\n.*'
  # In a dry run, upstream names a storage key without its prefix.
  - 'Code: 4, Key: (/registry)?'
  # The random suffix after an invalid generateName.
  - 'Not Valid%[a-z0-9]{5}'

differences:
  # Keelson accepts three fields whose feature gates are off upstream, and warns when it drops any other.
  - {case: /stopSignal=, at: /stopSignal$}
  - {case: /stopSignal=, at: /lifecycle$, upstream: ^$, keelson: '^\{"stopSignal":"[^"]*"\}$'}
  - {case: '^StatefulSet.*maxUnavailable', at: '/maxUnavailable$|^/metadata/generation'}
  - {case: '/stopSignal=|^StatefulSet.*maxUnavailable', keelson: '\.(stopSignal|maxUnavailable): '}
  - {either: 'seLinuxChangePolicy: Unsupported value'}
  - {at: warning, keelson: 'was dropped: the \w+ feature is disabled'}
  # An empty list, map or byte string equals an absent one. Upstream tells them apart until it stores the object.
  - {case: &empty '[A-Za-z]"?[=:](\[\]|\{\}|\{"[^"]+":null\})|caBundle"?[=:]""', at: '^/metadata/(managedFields|generation)'}
  - {case: *empty, upstream: 'cannot be set|claims may not be set|Overhead set without|binaryData: Forbidden|at least one Policy'}
  - {case: '^ResourceSlice.*/spec/devices=null', at: '/f:spec$', upstream: '^\{"f:devices":\{\}\}$'}
  - {case: '^PersistentVolumeClaim/bound.*/requests(=\{\}|/storage=null)', at: ^error, keelson: spec is immutable}
  - {at: ^code, upstream: ^500 no elements in any of the given slices}
  # Invalid input gets 4xx where upstream panics or answers 500.
  - {at: ^code, upstream: '^500 (\[target|duplicate nodePort|(invalid )?resource name)', keelson: ^4}
  - {body: selectableFields, at: ^code, upstream: ^599, keelson: ^422}
  - {case: ^Job/indexed, at: ^code, upstream: ^599, keelson: '^422.*spec.completions: Required'}
  # A dry run predicts the real request: it checks the node port range and does not echo selfLink.
  - {case: '^Service.*[nN]odePort=(-?1|101|65536|2147483647)\b', either: 'port is not in the valid range|healthCheckNodePort: .* must be between'}
  - {at: ^/metadata/selfLink, keelson: ^$}
  # A client cannot choose a new pod's QoS class, or send another uid to a status subresource.
  - {case: '^Pod/status Create.*/status/qosClass=', at: ^/status/qosClass$, keelson: BestEffort}
  - {case: '^(FlowSchema|PriorityLevel).*/status/', at: ^code, upstream: ^$, keelson: 'metadata.uid: .*immutable'}

  # Both refuse the request, but list different errors or warnings.
  # Allocation, the admin access check and warnings come after validation.
  - {case: ^Service, at: ^error, alongside: 'failed to allocate IP|port is already allocated'}
  - {at: ^error, upstream: 'nodePort: Duplicate value|adminAccess: Forbidden|failed to check for dual stack'}
  - {case: ^Pod/metadata Create, at: warning, upstream: deprecated since v1.30}
  # Upstream stops at a Service's invalid addresses.
  - {case: '^Service.*/spec/clusterIP.*/metadata/uid=|^Service.*/metadata/uid=.*/spec/clusterIP', at: ^error, keelson: 'metadata.uid: .*immutable'}
  - {case: '^Service.*/metadata/deletionTimestamp=.*/spec/ipFamilies=', at: ^error, keelson: 'deletionTimestamp: .*immutable'}
  # Upstream checks the metadata of these kinds only if the rest is valid.
  - {case: '^(Event|PodDisruptionBudget) Create /.* /', at: ^error, upstream: ^$, keelson: '^\w+: metadata\.(finalizers|ownerReferences)'}
  # Keelson does not compile the selectors of a list that is too long.
  - {case: '^DeviceClass.*/spec/selectors=\[', at: ^error, upstream: compilation failed, keelson: ^$}
  # A refused change of uid or deletionTimestamp is undone before the rest is validated.
  - {case: '^Job [^C].*/metadata/uid=', at: ^error, upstream: controller-uid}
  - {case: '^Namespace [^C].*/metadata/deletionTimestamp=', at: ^error, either: 'status.Phase: '}
  # If no alternative matches, each server picks the closest one to report in its own way.
  - {case: '^custom (schemas|versions)', body: '"(anyOf|oneOf)"', at: ^error, either: '\.default'}
  # Upstream skips this check when the schema has certain other errors.
  - {case: ^custom, at: ^error, keelson: 'fieldPath: .*must be a valid path'}

  # Faults in upstream.
  # It drops all of managedFields if a list item lacks its key.
  - {case: '^(ServiceAccount.*/secrets|(FlowSchema|PriorityLevel).*conditions)', at: ^/metadata/managedFields$, upstream: ^$}
  # Fixed after 1.36: empty pod-level resources hide the containers' from the QoS class; a status cannot hold a 32-bit UID.
  - {case: '^Pod.*/spec/resources', at: ^/status/qosClass, upstream: BestEffort}
  - {either: 'user.linux.uid: Invalid value'}
  # An update of a ReplicationController gets the warnings of the old template instead of the new one.
  - {case: '^ReplicationController [^C]', at: warning, upstream: ^$, keelson: '"spec\.template\.'}
  # Merging into a list of strings that has duplicates reorders it. Only a JSON patch creates duplicates here.
  - {case: ^patches, after: '"op":"(add|copy|replace)","path":"/metadata/finalizers/', body: 'finalizers":\["', at: '^/metadata/finalizers/\d$'}
  # It accepts an array as the default of an object that has a format.
  - {case: ^custom schemas, body: '"default":\[.*"format":', at: ^code, upstream: ^$, keelson: 'default: .*must be of type object: "array"'}
  # An error names the wrong limit, and flexVolume is not counted as a second source.
  - {case: ^VolumeAttachment, at: ^error, either: 'Error.message: Too long'}
  - {alongside: '[sS]pec.flexVolume: Forbidden', either: '[sS]pec.flexVolume'}
  # It takes an emptied node affinity key for the renaming of a beta label, and reports only the invalid key.
  - {case: '^PersistentVolume/local.*/key=(""|null)', at: ^error, keelson: 'nodeAffinity: .*field is immutable'}
  # It cannot print a ResourceClaim's status as a table, and adds a cell without a column to IPAddresses.
  - {case: '^ResourceClaim Table.*/status', upstream: ^406}
  - {case: ^IPAddress, at: ^/rows/0/cells$}
