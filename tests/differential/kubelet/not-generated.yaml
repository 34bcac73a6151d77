# The fields of a pod that no feature sets, by the reason.
Applied by the control plane:
  - PodSpec.automountServiceAccountToken
  - PodSpec.preemptionPolicy
  - PodSpec.schedulerName
  - PodSpec.schedulingGates
  - PodSpec.serviceAccount
  - PodSpec.topologySpreadConstraints
  - Affinity.podAffinity
  - Affinity.podAntiAffinity
  - NodeAffinity.preferredDuringSchedulingIgnoredDuringExecution
Set by the API server from a class: [PodSpec.overhead, PodSpec.priority]
Dropped by the API server:
  - ConfigMapVolumeSource.defaultUser
  - DownwardAPIVolumeFile.user
  - DownwardAPIVolumeSource.defaultUser
  - EmptyDirVolumeSource.mode
  - GRPCAction.mode
  - HTTPGetAction.protocol
  - KeyToPath.user
  - PodSpec.evictionResponders
  - PodSpec.schedulingGroup
  - ProjectedVolumeSource.defaultUser
  - SecretVolumeSource.defaultUser
  - ServiceAccountTokenProjection.user
  - VolumeMount.bindMountOptions
Rejected by the API server:
  - EphemeralContainer.lifecycle
  - EphemeralContainer.livenessProbe
  - EphemeralContainer.ports
  - EphemeralContainer.readinessProbe
  - EphemeralContainer.resizePolicy
  - EphemeralContainer.resources
  - EphemeralContainer.restartPolicy
  - EphemeralContainer.restartPolicyRules
  - EphemeralContainer.startupProbe
Windows only: [PodSecurityContext.windowsOptions, SecurityContext.windowsOptions]
Needs devices, storage servers or security modules on the host:
  - AppArmorProfile.localhostProfile
  - Container.volumeDevices
  - EphemeralContainer.volumeDevices
  - PodSecurityContext.seLinuxChangePolicy
  - PodSpec.resourceClaims
  - ResourceRequirements.claims
  - Volume.iscsi
  - Volume.nfs
Not supported by Keelson:
  - Volume.awsElasticBlockStore
  - Volume.azureDisk
  - Volume.azureFile
  - Volume.cephfs
  - Volume.cinder
  - Volume.fc
  - Volume.flexVolume
  - Volume.flocker
  - Volume.gcePersistentDisk
  - Volume.gitRepo
  - Volume.glusterfs
  - Volume.photonPersistentDisk
  - Volume.portworxVolume
  - Volume.quobyte
  - Volume.rbd
  - Volume.scaleIO
  - Volume.storageos
  - Volume.vsphereVolume
Off by default in 1.34:
  - VolumeProjection.clusterTrustBundle
  - VolumeProjection.podCertificate
No feature yet:
  - EphemeralContainer.envFrom
  - EphemeralContainer.volumeMounts
  - NodeSelectorTerm.matchFields
  - PodSpec.tolerations
  - Volume.ephemeral
