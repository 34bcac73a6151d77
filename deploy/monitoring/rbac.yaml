# An identity that can list nodes and read metrics, with a token for a Prometheus outside the cluster.
apiVersion: v1
kind: ServiceAccount
metadata: {name: keelson-prometheus, namespace: kube-system}
---
apiVersion: v1
kind: Secret
metadata:
  name: keelson-prometheus
  namespace: kube-system
  annotations: {kubernetes.io/service-account.name: keelson-prometheus}
type: kubernetes.io/service-account-token
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: "keelson:prometheus"}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [list, watch]}
  - {apiGroups: [""], resources: [nodes/metrics], verbs: [get]}
  - {nonResourceURLs: [/metrics, /metrics/*], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: "keelson:prometheus"}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "keelson:prometheus"}
subjects: [{kind: ServiceAccount, name: keelson-prometheus, namespace: kube-system}]
