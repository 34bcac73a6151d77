# Volumes and devices.
PersistentVolume/any-source: {spec: {<<: &volume {accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}}, csi: &csi {driver: a, volumeHandle: a}}, status: {phase: Bound}}
PersistentVolume/local:
  $focus: /spec
  spec: {<<: *volume, local: {path: /b}, nodeAffinity: {required: &nodes {nodeSelectorTerms: [{matchExpressions: [{key: a, operator: Exists}]}]}}}
PersistentVolume/iscsi: {$focus: /spec/iscsi, spec: {<<: *volume, iscsi: {targetPortal: a, iqn: "iqn.2001-01.com.example:a", secretRef: {name: a}}}}
PersistentVolumeClaim: {spec: &claim {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}
PersistentVolumeClaim/bound:
  metadata: {annotations: {volume.beta.kubernetes.io/storage-class: other}}
  spec: {<<: *claim, volumeName: a, dataSource: {kind: PersistentVolumeClaim, name: a}}
  status: {phase: Bound, capacity: {storage: 1Gi}}
StorageClass: {provisioner: example.com/a, parameters: {a: b}, allowedTopologies: [{matchLabelExpressions: [{key: a, values: [b]}]}]}
VolumeAttributesClass: {driverName: a, parameters: {a: b}}
VolumeAttachment: {spec: {attacher: a, nodeName: a, source: {persistentVolumeName: a}}, status: {attached: true}}
VolumeAttachment/inline:
  $focus: /spec/source
  spec: {attacher: a, nodeName: a, source: {inlineVolumeSpec: {accessModes: [ReadWriteOnce], csi: *csi}}}
CSIDriver: {spec: {tokenRequests: [{audience: a}]}}
CSINode: {spec: {drivers: [{name: a, nodeID: a, topologyKeys: [a]}]}}
CSIStorageCapacity: {storageClassName: a}
DeviceClass: {spec: {selectors: [{cel: {expression: "true"}}], config: [{opaque: &opaque {driver: a.example, parameters: {a: b}}}]}}
ResourceClaimTemplate: {spec: {spec: {devices: {requests: [{name: a, firstAvailable: [{name: b, deviceClassName: a}]}]}}}}
ResourceClaim:
  spec:
    devices:
      requests: [{name: a, exactly: {deviceClassName: a}}]
      constraints: [{requests: [a], matchAttribute: a.example/b}]
      config: [{opaque: *opaque}]
  status:
    allocation: {devices: {results: [{request: a, driver: a.example, pool: a, device: a}]}}
    reservedFor: [{resource: pods, name: a, uid: a}]
    devices: [{driver: a.example, pool: a, device: a}]
ResourceSlice:
  spec:
    driver: a.example
    nodeName: a
    pool: {name: a, resourceSliceCount: 1}
    devices: [{name: a, attributes: {a: {version: 1.0.0}}, capacity: {b: {value: 1Gi}}}]
