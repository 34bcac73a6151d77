# Pods that leave a lost node after two seconds.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: quick
  labels:
    app: quick
spec:
  replicas: 2
  selector:
    matchLabels:
      app: quick
  template:
    metadata:
      labels:
        app: quick
    spec:
      terminationGracePeriodSeconds: 1
      tolerations:
        - key: node.kubernetes.io/unreachable
          operator: Exists
          effect: NoExecute
          tolerationSeconds: 2
        - key: node.kubernetes.io/not-ready
          operator: Exists
          effect: NoExecute
          tolerationSeconds: 2
      containers:
        - name: web
          image: keelson.local/web:1
