# The API objects of the logs add-on.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: "keelson:logs"}
rules:
  - {apiGroups: [""], resources: [pods], verbs: [list, watch]}
  - {apiGroups: [""], resources: [services], verbs: [get]}
  - {apiGroups: [""], resources: [events], verbs: [create, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: "keelson:logs"}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "keelson:logs"}
subjects: [{kind: Group, name: "keelson:logs"}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: "keelson:logs", namespace: kube-system}
rules:
  - {apiGroups: [""], resources: [configmaps, secrets], resourceNames: [keelson-logs], verbs: [get, list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: "keelson:logs", namespace: kube-system}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: "keelson:logs"}
subjects: [{kind: Group, name: "keelson:logs"}]
