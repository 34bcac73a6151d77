# What changed between Kubernetes 1.34 (the reference) and 1.36 (Keelson). README.md describes the format.

# Feature gates that are off in 1.34 and on in 1.36.
upstreamFlags:
  - --feature-gates=StrictIPCIDRValidation=true,RelaxedServiceNameValidation=true,ImageVolume=true,ContainerRestartRules=true,EnvFiles=true
  - --feature-gates=HostnameOverride=true,HPAConfigurableTolerance=true,DeploymentReplicaSetTerminatingReplicas=true
  - --feature-gates=MutableCSINodeAllocatableCount=true,ResourceHealthStatus=true,ClearingNominatedNodeNameAfterBinding=true
  - --feature-gates=DRADeviceTaints=true,DRAPartitionableDevices=true,DRAConsumableCapacity=true,DRAExtendedResource=true,DRADeviceBindingConditions=true

wording:
  - {reason: version, upstream: 'no more than 63 characters', remove: 'no more than 63 (bytes|characters)'}
  - {reason: version, upstream: 'will be considered invalid', remove: '(will be considered invalid in a future Kubernetes release|is invalid): use'}
  - {reason: version, upstream: 'must include a domain$', remove: 'must include a domain|a fully qualified name must be a domain and a name separated by a slash'}
  - {reason: version, upstream: 'startTime cannot be removed for unsuspended job$', remove: '^FieldValue\w+: status.startTime: .* for unsuspended job.*'}
  # Device taints gained the effect None.
  - {reason: version, upstream: 'supported values: "NoExecute", "NoSchedule"$', remove: ', "None"$'}
  # ServiceAccounts lost their Secrets column.
  - {reason: version, upstream: '"name":"Secrets","priority":0', remove: '\{[^{}]*"name":"Secrets"[^{}]*\},'}
  # A device attribute without a value is Invalid instead of Required.
  - {reason: version, upstream: 'Required value: exactly one value must be specified$', remove: '^FieldValue(Required|Invalid)|Required value|Invalid value: ""'}
  # A failed CEL rule shows the value's type in 1.34. Later versions show a scalar itself, and nothing for the rest.
  - {reason: version, upstream: 'Invalid value: "(object|array)"', remove: 'Invalid value(: "(object|array)")?'}
  - {reason: version, upstream: '"integer": failed rule', remove: '("integer"|\d+): failed rule'}

differences:
  - {reason: version, at: ^warning$, keelson: 'externalIPs is deprecated|PreferClose.. is deprecated|"ResourceQuota .* should be less than limits'}
  # The cell of a ServiceAccount's Secrets column.
  - {reason: version, case: ^ServiceAccount, at: ^/rows/0/cells$, upstream: '^\["[^"]*",\d+,null\]$', keelson: '^\["[^"]*",null\]$'}
  # A ServiceCIDR's spec and status can only be written separately.
  - {reason: version, case: '^ServiceCIDR .*/status', at: '^/status|managedFields', keelson: ^$}
  # Init containers and sidecars follow the restart rules of other containers.
  - {reason: version, case: '^Pod/(init|sidecar)', at: ^(code|error)$, alongside: 'not allowed for init containers with restart policy Always', either: '^\w+: \S+restartPolicyRules'}
  - {reason: version, at: ^(code|error)$, keelson: 'initContainers\[0\].restartPolicy: Required value: must specify restartPolicy'}
  # StorageClasses report immutable fields as other kinds do, and an empty driver name is only reported as missing.
  - {reason: version, case: ^StorageClass, at: ^error$, alongside: 'updates to \w+ are forbidden', either: 'are forbidden\.$|field is immutable$'}
  - {reason: version, at: ^error$, upstream: '(driver|attacher|drivers\[\d+\]\.name): Invalid value: "": a lowercase'}
  # DRA: a changed spec, and a request with both forms, are refused without validating their content.
  - {reason: version, case: '^ResourceClaim\w* [^C].*/spec', at: ^error$, upstream: '^\w+: spec\.', alongside: '^\w+: spec: Invalid value: .*field is immutable$'}
  - {reason: version, case: '^ResourceClaim\w* Create.*/requests/0/(firstAvailable=\[[^\]]|exactly=\{)', at: ^error$, upstream: '\.(firstAvailable\[|exactly\.)'}
  # DRA: duplicates are reported at the item, and the items of an overlong list not at all. An empty attribute name is reported differently.
  - {reason: version, case: '^Resource(Claim|Slice)', at: ^error$, keelson: '^FieldValueDuplicate: \S+\]: ', alongside: '\]\.\w+: Duplicate value'}
  - {reason: version, case: '^Resource(Claim|Slice)', at: ^error$, upstream: ^FieldValueDuplicate, alongside: '(\]|\[\d\d+\]\.\w+): Duplicate value'}
  - {reason: version, case: '^DeviceClass.*/spec/selectors=\[', at: ^error$, upstream: 'selectors\[\d+\].*compilation failed', keelson: ^$}
  - {reason: version, case: '^ResourceClaim.*Attribute=""', at: ^error$, either: 'Attribute: '}
  # DRA: counters moved to slices of their own, and an empty device list is omitted.
  - {reason: version, case: ^ResourceSlice, at: ^(code|error)$, either: 'only one of `sharedCounters` or `devices`|\.counterSet: Invalid value'}
  - {reason: version, case: ^ResourceSlice, at: ^/metadata/managedFields/, upstream: '"fieldsV1":\{"f:spec":\{"f:devices":\{\}\}\}', keelson: ^$}
  - {reason: version, case: ^ResourceSlice, at: 'spec/(f:)?devices$', upstream: '^(null|\{\})$', keelson: ^$}
