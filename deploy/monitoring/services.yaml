# The Services that kube-prometheus's stock ServiceMonitors select, and that its plain manifests leave to the cluster.
# The kube-prometheus-stack chart brings its own.
apiVersion: v1
kind: Service
metadata:
  name: kube-controller-manager-metrics
  namespace: kube-system
  labels: {app.kubernetes.io/name: kube-controller-manager}
spec:
  clusterIP: None
  selector: {component: kube-controller-manager}
  ports: [{name: https-metrics, port: 10257}]
---
apiVersion: v1
kind: Service
metadata:
  name: kube-scheduler-metrics
  namespace: kube-system
  labels: {app.kubernetes.io/name: kube-scheduler}
spec:
  clusterIP: None
  selector: {component: kube-scheduler}
  ports: [{name: https-metrics, port: 10259}]
