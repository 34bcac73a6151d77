{{- $name := .Release.Name }}
apiVersion: example.test/v1
kind: Note
metadata: {name: {{ $name }}}
text: {{ .Values.text }}
---
apiVersion: v1
kind: Secret
metadata: {name: {{ $name }}}
stringData: {text: {{ .Values.text }}}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: {{ $name }}}
spec:
  capacity: {storage: 1Mi}
  accessModes: [ReadWriteOnce]
  storageClassName: {{ $name }}
  local: {path: /srv}
  nodeAffinity:
    required:
      nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [{{ .Values.node }}]}]}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: {{ $name }}}
spec:
  selector: {matchLabels: {app: {{ $name }}}}
  template:
    metadata: {labels: {app: {{ $name }}}}
    spec:
      initContainers:
        - {name: prepare, image: "keelson.local/web:1", command: ["true"]}
        - {name: sidecar, image: "keelson.local/web:1", restartPolicy: Always, env: [{name: PORT, value: "81"}]}
      containers:
        - name: main
          image: keelson.local/web:1
          resources: {requests: {cpu: 10m}, limits: {memory: 64Mi}}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: data, mountPath: /part, subPath: part}
            - {name: memory, mountPath: /memory}
            - {name: secret, mountPath: /secret}
      volumes:
        - {name: memory, emptyDir: {medium: Memory}}
        - {name: secret, secret: {secretName: {{ $name }}}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], storageClassName: {{ $name }}, resources: {requests: {storage: 1Mi}}}
