# What changed between Kubernetes 1.34 (the reference) and 1.37 (Keelson). README.md describes the format.

# Feature gates that are off in 1.34 and on in 1.37.
upstreamFlags:
  - --feature-gates=StrictIPCIDRValidation=true,RelaxedServiceNameValidation=true,ImageVolume=true,ContainerRestartRules=true,EnvFiles=true
  - --feature-gates=HostnameOverride=true,HPAConfigurableTolerance=true,DeploymentReplicaSetTerminatingReplicas=true
  - --feature-gates=MutableCSINodeAllocatableCount=true,ResourceHealthStatus=true,ClearingNominatedNodeNameAfterBinding=true
  - --feature-gates=DRADeviceTaints=true,DRAPartitionableDevices=true,DRAConsumableCapacity=true,DRAExtendedResource=true,DRADeviceBindingConditions=true
  - --feature-gates=ClusterTrustBundle=true,ClusterTrustBundleProjection=true,PodCertificateRequest=true,HPAScaleToZero=true
  - --feature-gates=SELinuxMount=true,MaxUnavailableStatefulSet=true
  - --runtime-config=certificates.k8s.io/v1beta1=true,resource.k8s.io/v1alpha3=true

wording:
  - {reason: version, why: 'Lengths are in bytes instead of characters.',
     at: '', upstream: 'no more than 63 characters', ignore: 'no more than 63 (bytes|characters)'}
  - {reason: version, why: 'The warning about a legacy address was reworded.',
     at: '', upstream: 'will be considered invalid', ignore: '(will be considered invalid in a future Kubernetes release|is invalid): use'}
  - {reason: version, why: 'The error about a name without a domain was reworded.',
     at: '', upstream: 'must include a domain$', ignore: 'must include a domain|a fully qualified name must be a domain and a name separated by a slash'}
  - {reason: version, why: 'The error about the start time of a Job was reworded.',
     at: '', upstream: 'startTime cannot be removed for unsuspended job$', ignore: '^FieldValue\w+: status.startTime: .* for unsuspended job.*'}
  - {reason: version, why: 'Device taints gained the effect None.',
     at: '', upstream: 'supported values: "NoExecute", "NoSchedule"$', ignore: ', "None"$'}
  - {reason: version, why: 'ServiceAccounts lost their Secrets column.',
     at: '', upstream: '"name":"Secrets","priority":0', ignore: '\{[^{}]*"name":"Secrets"[^{}]*\},'}
  - {reason: version, why: 'A device attribute without a value is Invalid instead of Required.',
     at: '', upstream: 'Required value: exactly one value must be specified$', ignore: '^FieldValue(Required|Invalid)|Required value|Invalid value: ""'}
  - {reason: version, why: &why1 'A failed CEL rule shows the value''s type in 1.34. Later versions show a scalar itself, and nothing for the rest.',
     at: '', upstream: 'Invalid value: "(object|array)"', ignore: 'Invalid value(: "(object|array)")?'}
  - {reason: version, why: *why1, at: '', upstream: '"integer": failed rule', ignore: '("integer"|\d+): failed rule'}

differences:
  - {reason: version, why: 'CSIDrivers gained a field with a default.',
     at: 'spec/(f:)?preventPodSchedulingIfMissing$', upstream: ^$, keelson: '^(false|\{\})$'}
  - {reason: version, why: 'These warnings about drivers are new.',
     at: ^warning$, keelson: 'serviceAccountTokenInSecrets is unset|driver names should be lowercase'}
  - {reason: version, why: 'The path of a RuntimeClass''s tolerations no longer repeats the name.',
     case: ^RuntimeClass, at: ^error$, alongside: 'scheduling\.tolerations\.tolerations\[', either: '^\w+: scheduling(\.tolerations)+\['}
  - {reason: version, why: 'A bad claim name in a pod''s status is reported at its own field.',
     at: ^error$, alongside: '\]\.resourceClaimName: Invalid', either: '^\w+: status\.resourceClaimStatuses\[\d+\]\.(name|resourceClaimName): Invalid'}
  - {reason: version, why: 'Overlong lists of restart rules and exit codes are counted in items.',
     at: ^error$, alongside: 'restartPolicyRules\S*: Too many', either: '^\w+: \S+restartPolicyRules\S*: Too (long|many)'}
  - {reason: version, why: 'Restart rules gained an action.',
     at: ^error$, alongside: '"Restart", "RestartAllContainers"$', either: 'supported values: "Restart"(, "RestartAllContainers")?$'}
  - {reason: version, why: 'An autoscaler without maxReplicas and a RuntimeClass without a handler are reported as incomplete.',
     at: ^error$, either: '^\w+: spec\.maxReplicas: (Required value|.*must be greater than (0|or equal to 1)$)|^\w+: handler: (Required value|Invalid value: "": a lowercase)'}
  - {reason: version, why: 'DRA: a bad key is reported at its map.', case: ^ResourceSlice, at: ^error$,
     either: '(?s)^\w+: spec\.\S+\.(attributes|capacity|counters)(\[.*\])?: (Too long|Required value: the|Invalid value: ".*": a (valid C|lowercase RFC)|Invalid value: ".*": must (be no more|not contain dots))'}
  - {reason: version, why: 'These warnings are new.',
     at: ^warning$, keelson: 'externalIPs is deprecated|PreferClose.. is deprecated|"ResourceQuota .* should be less than limits'}
  - {reason: version, why: 'The warning about an unrecognized format is no longer limited to strings.',
     body: '"format":', at: ^warning$, upstream: ^$, keelson: '"unrecognized format '}
  - {reason: version, why: 'The cell of a ServiceAccount''s Secrets column.',
     case: ^ServiceAccount, at: ^/rows/0/cells$, upstream: '^\["[^"]*",\d+,null\]$', keelson: '^\["[^"]*",null\]$'}
  - {reason: version, why: 'A Node''s architecture follows its kernel version.',
     case: '^Node Table .*architecture', at: ^/rows/0/cells/8$, keelson: '(?s) \(.+\)"$'}
  - {reason: version, why: &separate 'A ServiceCIDR''s spec and status can only be written separately.',
     case: '^ServiceCIDR .*/status', at: '^/status|managedFields', keelson: ^$}
  - {reason: version, why: *separate, case: '(?s)^ServiceCIDR (Apply .*/status|.*/status.* /spec/cidrs|.*/spec/cidrs.* /status)', at: '^/metadata/managedFields/differential,Update,$',
     upstream: ^$, keelson: '"fieldsV1":\{"f:spec":\{"f:cidrs":\{\}\}\}'}
  - {reason: version, why: 'A write to a status that discards metadata no longer owns that metadata.',
     case: '^(ResourceClaim|ServiceCIDR) ', at: '^/metadata/managedFields/\w+,(Apply|Update),status(/fieldsV1/f:metadata)?$',
     upstream: '(^|"fieldsV1":\{"f:metadata":)\{"f:(annotations|deletionTimestamp|finalizers|generateName|labels|ownerReferences)":', keelson: ^$}
  - {reason: version, why: &why2 'Init containers and sidecars follow the restart rules of other containers.',
     case: '^Pod/(init|sidecar)', at: ^(code|error)$, alongside: 'not allowed for init containers with restart policy Always', either: '^\w+: \S+restartPolicyRules'}
  - {reason: version, why: *why2, at: ^(code|error)$, keelson: 'initContainers\[0\].restartPolicy: Required value: must specify restartPolicy'}
  - {reason: version, why: &why3 'StorageClasses report immutable fields as other kinds do, and an empty driver name is only reported as missing.',
     case: ^StorageClass, at: ^error$, alongside: 'updates to \w+ are forbidden', either: 'are forbidden\.$|field is immutable$'}
  - {reason: version, why: *why3, case: ^stored forms, body: '"StorageClass"', at: ^error$,
     alongside: 'updates to provisioner are forbidden', either: '^\w+: provisioner: .*(are forbidden\.|field is immutable)$'}
  - {reason: version, why: *why3, at: ^error$, upstream: '(driver|attacher|drivers\[\d+\]\.name): Invalid value: "": a lowercase'}
  - {reason: version, why: &why4 'DRA: a changed spec, and a request with both forms, are refused without validating their content.',
     case: '^ResourceClaim\w* [^C].*/spec', at: ^error$, upstream: '^\w+: spec\.', alongside: '^\w+: spec: Invalid value: .*field is immutable$'}
  - {reason: version, why: *why4, case: '^ResourceClaim\w* Create.*/requests/0/(firstAvailable=\[[^\]]|exactly=\{)', at: ^error$, upstream: '\.(firstAvailable\[|exactly\.)'}
  - {reason: version, why: &why5 'DRA: duplicates are reported at the item, and the items of an overlong list not at all. An empty attribute name is reported differently.',
     case: '^Resource(Claim|Slice)', at: ^error$, keelson: '^FieldValueDuplicate: \S+\]: ', alongside: '\]\.\w+: Duplicate value'}
  - {reason: version, why: *why5, case: '^Resource(Claim|Slice)', at: ^error$, upstream: ^FieldValueDuplicate, alongside: '(\]|\[\d\d+\]\.\w+): Duplicate value'}
  - {reason: version, why: *why5, case: '^DeviceClass.*/spec/selectors=\[', at: ^error$, upstream: 'selectors\[\d+\].*compilation failed', keelson: ^$}
  - {reason: version, why: *why5, case: '^ResourceClaim.*/constraints=\[(\{[^{}]*\},){32}', at: ^error$, upstream: 'constraints\[\d+\]\.', keelson: ^$}
  - {reason: version, why: *why5, case: '^ResourceClaim.*Attribute=""', at: ^error$, either: 'Attribute: '}
  - {reason: version, why: &why6 'DRA: counters moved to slices of their own, and an empty device list is omitted.',
     case: ^ResourceSlice, at: ^(code|error)$, either: 'only one of `sharedCounters` or `devices`|\.counterSet: Invalid value'}
  - {reason: version, why: *why6, case: ^ResourceSlice, at: ^/metadata/managedFields/, upstream: '"fieldsV1":\{"f:spec":\{"f:devices":\{\}\}\}', keelson: ^$}
  - {reason: version, why: *why6, case: ^ResourceSlice, at: 'spec/(f:)?devices$', upstream: '^(null|\{\})$', keelson: ^$}
  - {reason: version, why: &why7 'HorizontalPodAutoscalers gained a generation, which the server sets.',
     case: '^(HorizontalPodAutoscaler|listed/autoscaler)', at: ^/metadata/generation$, keelson: '^[12]$'}
  - {reason: version, why: *why7, case: ^stored forms, after: '"HorizontalPodAutoscaler"', at: ^/metadata/generation$, upstream: ^1$, keelson: '^[2-4]$'}
  - {reason: version, why: *why7, case: '^HorizontalPodAutoscaler.*/generation=-', at: ^(code|error)$, upstream: 'metadata\.generation: ', keelson: ^$}
  - {reason: version, why: *why7,
     case: '^HorizontalPodAutoscaler\S* Apply /metadata/generation=\d+$', at: '^/metadata/managedFields/editor,Apply,/time$', keelson: ^$}
  - {reason: version, why: 'A new effect resets the time of a device taint.',
     case: '^DeviceTaintRule Table .*/spec/taint/effect=', at: ^/rows/0/cells/4$, upstream: '^"<invalid>"$', keelson: '^"\ds"$'}
  - {reason: version, why: &why8 'CSINodes and DeviceTaintRules gained a status.',
     case: ^(CSINode|DeviceTaintRule), at: ^/status$, upstream: ^$, keelson: '^\{\}$'}
  - {reason: version, why: *why8, case: ^DeviceTaintRule Merge metadata through status$, at: ^code$, upstream: ^404, keelson: ^200}
  - {reason: version, why: &why9 'Pod-level resources are defaulted only on creation, after ownership is recorded. An update that omits them keeps them.',
     case: '^Pod.* /spec/resources', at: '^/metadata/managedFields/.*/f:spec/f:resources/f:(requests|limits)', keelson: ^$}
  - {reason: version, why: *why9, case: '^Pod\S* [^C].*/spec/resources', at: ^(code|error)$, either: '^\w+: spec(\.resources\.requests|: Forbidden: pod updates may not change)'}
  - {reason: version, why: 'A template''s image volume needs a reference.',
     at: ^(code|error)$, upstream: ^$, keelson: 'template\.spec\.volumes\[\d+\]\.image\.reference: Required value$'}
  - {reason: version, why: *why9, case: '^Pod/scheduling [^C].*/resources/limits.*hugepages', at: ^error$, upstream: '^\w+: spec\.resources\.\w+\[hugepages', keelson: ^$}
  - {reason: version, why: 'A pod-level request of huge pages gets its limit from the containers.',
     case: '^Pod/scheduling Create .*/containers/0/resources/limits=\{"hugepages', body: '"requests":\{"hugepages', at: ^error$,
     either: '^\w+: spec\.resources\.limits(: Required value: Limit must be set|\[hugepages)'}
  - {reason: version, why: 'These kinds apply their name rule to the generated name, and no longer to its prefix.',
     case: '^(ReplicationController|DeviceClass)\b.*generateName', at: ^(code|error)$, either: 'metadata\.generateName: Invalid value'}
