# The identity of the client that records its writes.
apiVersion: v1
kind: Namespace
metadata: {name: writes}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: writer, namespace: writes}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: writer, namespace: writes}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: edit}
subjects: [{kind: ServiceAccount, name: writer, namespace: writes}]
