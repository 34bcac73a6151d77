# Where Keelson (Kubernetes 1.36) may differ from the reference (1.34). All patterns are regular expressions.
# An entry explains a difference if all of its patterns match: `case` (suite and case name), `body` (the request),
# `at` (code, error, warning or a path in the response), and each side's text, which is empty if only the other has it.

# Feature gates that are off in 1.34 and on in 1.36.
upstreamFlags:
  - --feature-gates=StrictIPCIDRValidation=true,RelaxedServiceNameValidation=true,ImageVolume=true,ContainerRestartRules=true,EnvFiles=true
  - --feature-gates=HostnameOverride=true,HPAConfigurableTolerance=true,DeploymentReplicaSetTerminatingReplicas=true
  - --feature-gates=MutableCSINodeAllocatableCount=true,ResourceHealthStatus=true,ClearingNominatedNodeNameAfterBinding=true
  - --feature-gates=DRADeviceTaints=true,DRAPartitionableDevices=true,DRAConsumableCapacity=true,DRAExtendedResource=true,DRADeviceBindingConditions=true

# Removed from both sides' messages before they are compared.
wording:
  # Reworded after 1.34.
  - 'no more than 63 (bytes|characters)'
  - '(will be considered invalid in a future Kubernetes release|is invalid): use'
  # Not copied: upstream quotes a rejected struct in its internal Go form, Keelson in its API form.
  - 'value: (\[?\{.*\}\]?|"(\{|map\[).*[\]}]"|null|\[\])'
  # Not copied: in a dry run, upstream names a storage key without its prefix.
  - 'Code: 4, Key: (/registry)?'
  # Not copied: the layout of the diff after an immutability error.
  - '(?s)(previously negative\)|for bound claims|immutable after creation)\n.*'
  # A failed CEL rule shows the value's type in 1.34. Later versions show a scalar itself, and nothing for the rest.
  - 'Invalid value(: "(object|array)")?'
  - '("integer"|\d+): failed rule'

differences:
  # Part 1: Kubernetes changed after 1.34.

  # New warnings.
  - {at: warning, keelson: 'externalIPs is deprecated|PreferClose.. is deprecated|should be less than limits'}
  # ServiceAccounts lost their Secrets column.
  - {case: ^ServiceAccount, at: '^/(columnDefinitions|rows)'}
  # Declarative validation reports other errors for the same rejected objects.
  - {case: '^Resource(Claim|Slice)', at: ^error}
  - {case: ^StorageClass, at: ^error, upstream: 'updates to \w+ are forbidden'}
  - {case: ^StorageClass, at: ^error, keelson: field is immutable}
  - {at: ^error, upstream: '(driver|attacher|drivers\[\d+\]\.name): Invalid value: "": a lowercase'}
  # Counters moved to slices of their own, and an empty device list is omitted.
  - {case: '^ResourceSlice.*(sharedCounters|consumesCounters)', at: ^code}
  - {case: ^ResourceSlice, at: 'spec/(f:)?devices$', upstream: '^(null|\{\})$', keelson: ^$}
  # The error for a changed start time was reworded.
  - {upstream: startTime cannot be removed for unsuspended job, at: ^error}
  - {keelson: immutable for unsuspended job once set, at: ^error}
  # Restart rules of init containers were revised; statuses may report 32-bit user IDs; swap capacity is checked.
  - {case: '^Pod/(sidecar.*restartPolicyRules|init.*restartPolicy=("Always"|null))', at: ^(code|error)}
  - {case: '^Pod/status.*"uid":(-1|\d{10})', at: ^(code|error)}
  - {keelson: nodeSwapStatus}
  # A ServiceCIDR's status can only be written through the subresource.
  - {case: '^ServiceCIDR Create.*/status', at: status|managedFields}

  # Part 2: where Keelson does not copy upstream.

  # Fields behind feature gates that are off upstream are validated and kept, not silently dropped.
  - {case: 'stopSignal|clusterTrustBundle|podCertificate|^StatefulSet.*maxUnavailable|^Lease.*/(strategy|preferredHolder)=|dataSourceRef=.*"namespace"'}
  - {case: seLinuxChangePolicy, at: ^(code|error)}
  # An empty list or map equals an absent one. Upstream counts it as a change, although it does not store it.
  - {case: '[=:](\[\]|\{\}|\{"[^"]+":null\})', at: '^/metadata/(managedFields|generation)'}
  - {case: '[=:](\[\]|\{\}|\{"[^"]+":null\})', upstream: 'cannot be set|claims may not be set|Overhead set without|binaryData: Forbidden|no elements in any'}
  - {case: ^patches, upstream: no elements in any of the given slices}
  # Upstream drops all of managedFields if a list item lacks its key.
  - {case: '^(ServiceAccount|FlowSchema|PriorityLevel).*(secrets|conditions)', at: ^/metadata/managedFields}
  # Invalid input gets 4xx where upstream panics or answers 500.
  - {at: ^code, upstream: '^(599|500 (\[target|duplicate nodePort|.*resource name))', keelson: ^4}
  # Services are validated before ports are allocated, and a dry run checks the port range too.
  - {case: '^Service/(node-port|balancer) .*/ports', at: ^error}
  - {case: ^Service, keelson: provided port is not in the valid range}
  - {case: '^Service/\S+ .*[nN]odePort=(-1|65536|2147483647)'}
  - {case: '^Service.*/clusterIP="(192.0.2.7|127.0.0.1)"', at: ^error}
  # TCP and UDP ports with different numbers may share a node port on create; upstream allows it only on update.
  - {case: '^Service/node-port Create.*/ports/./port=', at: ^code, upstream: already allocated}
  # Warnings are sent only for accepted objects.
  - {case: ^Pod/metadata Create, at: warning, upstream: deprecated since v1.30}
  # Mistakes in upstream: empty pod-level resources hide the containers' from the QoS class, an error names the
  # wrong limit, an invalid address adds an internal error, and a second volume source goes unreported.
  - {case: '^Pod.*/spec/resources', at: ^/status/qosClass, upstream: BestEffort}
  - {case: '^VolumeAttachment.*Error=\{"message":"x{1025}', at: ^error}
  - {at: ^error, upstream: failed to check for dual stack}
  - {at: ^error, keelson: '[sS]pec.flexVolume: Forbidden'}
  # A changed generateName must be valid for every kind; upstream checks only some.
  - {case: '^\S+ [^C]', keelson: 'metadata.generateName: '}
  # Upstream cannot print a ResourceClaim's status as a table, and adds a cell without a column to IPAddresses.
  - {case: '^ResourceClaim Table.*/status', upstream: ^406}
  - {case: ^IPAddress, at: ^/rows/0/cells$}

  # Part 3: CRDs and custom resources. docs/custom-resources.md lists these for users.

  # Upstream panics on selectable fields with a schema that is not structural.
  - {case: '(?i)^custom', body: selectableFields, at: ^code, upstream: ^599, keelson: ^422}
  # Upstream quotes the whole schema in this error.
  - {at: ^error, upstream: fields are allowed at the root of the schema}
  - {at: ^error, keelson: fields are allowed at the root of the schema}
  # If no alternative matches, each server picks the closest one to report in its own way.
  - {case: '^custom (schemas|versions)', body: '"(anyOf|oneOf)"', at: ^error, upstream: '^$|\.default', keelson: '^$|\.default'}
  # Upstream skips this check when the schema has certain other errors.
  - {case: ^custom, at: ^error, keelson: 'fieldPath: .*must be a valid path'}
  # Upstream does not validate an embedded resource that is written through the status subresource.
  - {case: ^custom resources, keelson: 'status\.embedded\.'}
  - {case: ^custom resources, body: '^\{"status":\{"embedded"', keelson: some validation rules were not checked}
  # Upstream escapes HTML characters in the keys of managed fields. Both forms are the same JSON.
  - {case: ^custom resources, at: 'fieldsV1/.*k:.*(<|\\u003c)'}
  # Keelson checks a default for a metadata field against its schema only.
  - {case: ^custom, upstream: must result in valid metadata}
  - {case: ^custom, at: ^error, keelson: 'properties\[metadata\]\S*\.default'}
