# A pod that makes its node hold all kinds of things: a host port, volumes in memory and from the API, a Service with
# all its rules.
apiVersion: v1
kind: Service
metadata:
  name: everything
spec:
  type: NodePort
  selector:
    app: everything
  ports:
    - port: 80
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: everything
data:
  key: value
---
apiVersion: v1
kind: Pod
metadata:
  name: everything
  labels:
    app: everything
spec:
  containers:
    - name: web
      image: keelson.local/web:1
      ports:
        - containerPort: 80
          hostPort: 18080
      volumeMounts:
        - name: config
          mountPath: /config
        - name: memory
          mountPath: /memory
  volumes:
    - name: config
      configMap:
        name: everything
    - name: memory
      emptyDir:
        medium: Memory
