# The StatefulSet whose processes the campaign watches on the machines. Its pods leave a lost node quickly.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: unique}
spec:
  replicas: 3
  serviceName: unique
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: unique}}
  template:
    metadata: {labels: {app: unique}}
    spec:
      terminationGracePeriodSeconds: 2
      automountServiceAccountToken: false
      tolerations:
        - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 2}
        - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 2}
      containers:
        - name: web
          image: keelson.local/web:1
          # As process 1 it ignores SIGTERM, so it runs for the whole grace period.
          command: [httpd, -f, -h, /etc]
          env:
            - {name: CAMPAIGN_POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
---
apiVersion: v1
kind: Service
metadata: {name: unique}
spec:
  clusterIP: 10.96.0.20
  selector: {app: unique}
  ports: [{port: 80}]
