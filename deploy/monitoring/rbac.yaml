# An identity that can list nodes and the pods of kube-system and read metrics, with a token for a Prometheus outside the cluster.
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
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: "keelson:prometheus", namespace: kube-system}
rules: [{apiGroups: [""], resources: [pods], verbs: [list, watch]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: "keelson:prometheus", namespace: kube-system}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: "keelson:prometheus"}
subjects: [{kind: ServiceAccount, name: keelson-prometheus, namespace: kube-system}]
