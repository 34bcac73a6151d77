# A pod that writes private files to a claim of the default class.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 1Mi}}
---
apiVersion: v1
kind: Pod
metadata: {name: data}
spec:
  restartPolicy: Never
  securityContext: {runAsUser: 1234}
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
  containers:
    - name: writer
      image: keelson.local/web:1
      command: [sh, -c, mkdir -m 700 /data/private && touch /data/private/file]
      volumeMounts: [{name: data, mountPath: /data}]
