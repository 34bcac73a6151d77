# Where Keelson (Kubernetes 1.36) may differ from the reference (1.34). All patterns are regular expressions.

# Feature gates that are off in 1.34 and on in 1.36.
upstreamFlags:
  - --feature-gates=StrictIPCIDRValidation=true,RelaxedServiceNameValidation=true,ImageVolume=true,ContainerRestartRules=true,EnvFiles=true
  - --feature-gates=HostnameOverride=true,HPAConfigurableTolerance=true,DeploymentReplicaSetTerminatingReplicas=true
  - --feature-gates=MutableCSINodeAllocatableCount=true,ResourceHealthStatus=true,ClearingNominatedNodeNameAfterBinding=true
  - --feature-gates=DRADeviceTaints=true,DRAPartitionableDevices=true,DRAConsumableCapacity=true,DRAExtendedResource=true,DRADeviceBindingConditions=true

# Removed from both sides' messages before they are compared.
wording:
  # 1.36 counts the length of label keys and values in bytes.
  - 'no more than 63 (bytes|characters)'
  # Not a version difference: upstream quotes a rejected struct in its internal Go form, Keelson in its API form.
  - 'value: (\[?\{.*\}\]?|"(\{|map\[).*[\]}]")'
  # Not a version difference: the diff after an immutability error has another layout.
  - '(?s)(previously negative\)|for bound claims|immutable after creation)\n.*'

differences:
  # Not a version difference: table columns have Keelson's own descriptions.
  - {at: '^/columnDefinitions/\d+/description$'}
