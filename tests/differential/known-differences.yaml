# What changed between Kubernetes 1.34 (the reference) and 1.36 (Keelson). README.md describes the format.

# Feature gates that are off in 1.34 and on in 1.36.
upstreamFlags:
  - --feature-gates=StrictIPCIDRValidation=true,RelaxedServiceNameValidation=true,ImageVolume=true,ContainerRestartRules=true,EnvFiles=true
  - --feature-gates=HostnameOverride=true,HPAConfigurableTolerance=true,DeploymentReplicaSetTerminatingReplicas=true
  - --feature-gates=MutableCSINodeAllocatableCount=true,ResourceHealthStatus=true,ClearingNominatedNodeNameAfterBinding=true
  - --feature-gates=DRADeviceTaints=true,DRAPartitionableDevices=true,DRAConsumableCapacity=true,DRAExtendedResource=true,DRADeviceBindingConditions=true

wording:
  - 'no more than 63 (bytes|characters)'
  - '(will be considered invalid in a future Kubernetes release|is invalid): use'
  - 'must include a domain|a fully qualified name must be a domain and a name separated by a slash'
  - '^FieldValue\w+: status.startTime: .* for unsuspended job.*'
  # Device taints gained the effect None.
  - '"NoExecute", "NoSchedule"(, "None")?'
  # A failed CEL rule shows the value's type in 1.34. Later versions show a scalar itself, and nothing for the rest.
  - 'Invalid value(: "(object|array)")?'
  - '("integer"|\d+): failed rule'

differences:
  - {at: warning, keelson: 'externalIPs is deprecated|PreferClose.. is deprecated|should be less than limits'}
  # ServiceAccounts lost their Secrets column.
  - {case: ^ServiceAccount, at: '^/(columnDefinitions|rows/0/cells)$'}
  # A ServiceCIDR's spec and status can only be written separately.
  - {case: '^ServiceCIDR .*/status', at: '^/status|managedFields', keelson: ^$}
  # Init containers and sidecars follow the restart rules of other containers.
  - {case: '^Pod/(init|sidecar)', alongside: 'not allowed for init containers with restart policy Always', either: '^\w+: \S+restartPolicyRules'}
  - {keelson: 'initContainers\[0\].restartPolicy: Required value: must specify restartPolicy'}
  # StorageClasses report immutable fields as other kinds do, and an empty driver name is only reported as missing.
  - {case: ^StorageClass, at: ^error, alongside: 'updates to \w+ are forbidden', either: 'are forbidden\.$|field is immutable$'}
  - {at: ^error, upstream: '(driver|attacher|drivers\[\d+\]\.name): Invalid value: "": a lowercase'}
  # DRA: a changed spec, and a request with both forms, are refused without validating their content.
  - {case: '^ResourceClaim\w* [^C]', at: ^error, upstream: '^\w+: spec\.'}
  - {case: '^ResourceClaim\w* Create.*/requests/0/(firstAvailable=\[[^\]]|exactly=\{)', at: ^error, upstream: '\.(firstAvailable\[|exactly\.)'}
  # DRA: duplicates are reported at the item, and not at all in an overlong list. Two Required errors became Invalid.
  - {case: '^Resource(Claim|Slice)', at: ^error, either: '^FieldValueDuplicate|exactly one value must be specified'}
  - {case: '^ResourceClaim.*Attribute=""', at: ^error, either: 'Attribute: '}
  # DRA: counters moved to slices of their own, and an empty device list is omitted.
  - {case: ^ResourceSlice, either: 'only one of `sharedCounters` or `devices`|\.counterSet: Invalid value'}
  - {case: ^ResourceSlice, at: ^/metadata/managedFields/, upstream: '"fieldsV1":\{"f:spec":\{"f:devices":\{\}\}\}', keelson: ^$}
  - {case: ^ResourceSlice, at: 'spec/(f:)?devices$', upstream: '^(null|\{\})$', keelson: ^$}
