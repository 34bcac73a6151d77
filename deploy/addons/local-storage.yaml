# The API objects of the local-storage add-on. The Group is every node; the User is control nodes only.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: "keelson:local-storage"}
rules:
  - {apiGroups: [""], resources: [persistentvolumes], verbs: [get, list, watch]}
  - {apiGroups: [""], resources: [events], verbs: [create, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: "keelson:local-storage"}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "keelson:local-storage"}
subjects: [{kind: Group, name: "keelson:local-storage"}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: "keelson:local-storage-controller"}
rules:
  - {apiGroups: [""], resources: [persistentvolumes], verbs: [create, patch, delete]}
  - {apiGroups: [""], resources: [persistentvolumeclaims, persistentvolumeclaims/status], verbs: [patch]}
  - {apiGroups: [""], resources: [persistentvolumeclaims, nodes, events], verbs: [list, watch]}
  - {apiGroups: [storage.k8s.io], resources: [storageclasses], verbs: [list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: "keelson:local-storage-controller"}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "keelson:local-storage-controller"}
subjects: [{kind: User, name: "keelson:local-storage"}]
---
# The controller acts on an Event that names the volume's node as its source. Only that node's agent may write one,
# and those who may change PersistentVolumes anyway, such as the agents of control nodes.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: keelson-local-storage}
spec:
  matchConstraints:
    matchPolicy: Exact
    namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: default}}
    resourceRules:
      - {apiGroups: ["", events.k8s.io], apiVersions: [v1], resources: [events], operations: [CREATE, UPDATE]}
  matchConditions:
    - name: confirmation
      expression: >-
        has(object.reason) && object.reason in ['DirectoryCreated', 'DirectoryExpanded', 'DirectoryDeleted'] &&
        'PersistentVolume' in [dyn(object).?involvedObject.?kind.orValue(''), dyn(object).?regarding.?kind.orValue('')]
  validations:
    - message: only the local storage agent of a node may confirm that node's volume directories
      reason: Forbidden
      expression: >-
        request.userInfo.username == 'keelson:local-storage:' + dyn(object).?source.?host.orValue('') ||
        authorizer.group('').resource('persistentvolumes').check('patch').allowed()
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: keelson-local-storage}
spec: {policyName: keelson-local-storage, validationActions: [Deny]}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: local-path
  annotations: {storageclass.kubernetes.io/is-default-class: "true"}
provisioner: keelson.io/local-path
volumeBindingMode: WaitForFirstConsumer
reclaimPolicy: Delete
allowVolumeExpansion: true
