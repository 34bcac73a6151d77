# A claim whose CSI driver passes mount options to a file system of its own.
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: {name: labels.test}
spec: {attachRequired: false, seLinuxMount: true}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: labelled}
spec:
  accessModes: [ReadWriteOnce]
  capacity: {storage: 1Mi}
  csi:
    driver: labels.test
    volumeHandle: labelled
    # A new tmpfs would otherwise get a label that is private to the driver.
    volumeAttributes: {tmpfs: "rootcontext=system_u:object_r:container_file_t:s0"}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: labelled}
spec: {accessModes: [ReadWriteOnce], storageClassName: "", volumeName: labelled, resources: {requests: {storage: 1Mi}}}
