apiVersion: v1
kind: Service
metadata:
  name: guestbook
spec:
  selector: {app: guestbook}
  ports: [{name: http, port: 80, targetPort: http}]
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: guestbook
spec:
  # The autoscaler sets the number of replicas.
  selector:
    matchLabels: {app: guestbook}
  strategy:
    rollingUpdate: {maxUnavailable: 0}
  template:
    metadata:
      labels: {app: guestbook}
    spec:
      securityContext: {runAsUser: 65534, runAsGroup: 65534}
      # httpd would ignore SIGTERM as process 1.
      shareProcessNamespace: true
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: guestbook}
          matchLabelKeys: [pod-template-hash]
      containers:
        - name: frontend
          image: keelson.local/web:1
          command: [httpd, -f, -p, "8080", -h, /www]
          env: [{name: TITLE, value: Guestbook}]
          ports: [{name: http, containerPort: 8080}]
          resources:
            requests: {cpu: 10m, memory: 16Mi}
          readinessProbe:
            tcpSocket: {port: http}
            periodSeconds: 2
          lifecycle:
            # Keep serving until every node has stopped sending requests to this pod.
            preStop:
              sleep: {seconds: 5}
          volumeMounts: [{name: script, mountPath: /www/cgi-bin}]
      volumes:
        - name: script
          configMap: {name: guestbook-frontend, defaultMode: 0555}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: guestbook
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: guestbook}
  minReplicas: 2
  maxReplicas: 4
  metrics:
    - type: Resource
      resource:
        name: cpu
        target: {type: Utilization, averageUtilization: 50}
