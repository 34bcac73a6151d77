apiVersion: v1
kind: Service
metadata:
  name: guestbook-store
spec:
  selector: {app: guestbook-store}
  ports: [{name: http, port: 80, targetPort: http}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: guestbook-store
spec:
  serviceName: guestbook-store
  selector:
    matchLabels: {app: guestbook-store}
  template:
    metadata:
      labels: {app: guestbook-store}
    spec:
      securityContext: {runAsUser: 65534, runAsGroup: 65534, fsGroup: 65534}
      # httpd would ignore SIGTERM as process 1.
      shareProcessNamespace: true
      containers:
        - name: store
          image: keelson.local/web:1
          command: [httpd, -f, -p, "8080", -h, /www]
          ports: [{name: http, containerPort: 8080}]
          readinessProbe:
            tcpSocket: {port: http}
            periodSeconds: 2
          volumeMounts:
            - {name: script, mountPath: /www/cgi-bin}
            - {name: data, mountPath: /data}
      volumes:
        - name: script
          configMap: {name: guestbook-store, defaultMode: 0555}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 100Mi}
