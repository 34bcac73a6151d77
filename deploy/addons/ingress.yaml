# The API objects of the ingress add-on. The Group is every proxy, and the User keelson:ingress is the controller.
apiVersion: v1
kind: Namespace
metadata: {name: keelson-ingress}
---
# It precedes the rights, so that no proxy starts without seeing the annotation.
apiVersion: v1
kind: Service
metadata:
  name: keelson-ingress
  namespace: keelson-ingress
  annotations: {ingress.keelson.io/open-ports: on-first-ingress}
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local
  allocateLoadBalancerNodePorts: false
  ports: [{name: http, port: 80}, {name: https, port: 443}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: "keelson:ingress"}
rules:
  - {apiGroups: [networking.k8s.io], resources: [ingresses, ingressclasses], verbs: [list, watch]}
  - {apiGroups: [""], resources: [services], verbs: [list, watch]}
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch]}
  - {apiGroups: [""], resources: [nodes], verbs: [get]}
  # For the Gateway API. Of CRDs, the add-on asks only for the metadata.
  - {apiGroups: [apiextensions.k8s.io], resources: [customresourcedefinitions], verbs: [list, watch]}
  - {apiGroups: [""], resources: [namespaces], verbs: [list, watch]}
  - apiGroups: [gateway.networking.k8s.io]
    resources:
      [gatewayclasses, gateways, listenersets, referencegrants, backendtlspolicies, httproutes, grpcroutes, tlsroutes, tcproutes, udproutes]
    verbs: [list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: "keelson:ingress"}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "keelson:ingress"}
subjects: [{kind: Group, name: "keelson:ingress"}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: "keelson:ingress", namespace: kube-system}
rules:
  - {apiGroups: [""], resources: [configmaps], resourceNames: [keelson-ingress], verbs: [list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: "keelson:ingress", namespace: kube-system}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: "keelson:ingress"}
subjects: [{kind: Group, name: "keelson:ingress"}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: "keelson:ingress", namespace: keelson-ingress}
rules:
  - {apiGroups: [""], resources: [secrets, configmaps], verbs: [list, watch]}
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [create, patch, delete]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: "keelson:ingress", namespace: keelson-ingress}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: "keelson:ingress"}
subjects: [{kind: Group, name: "keelson:ingress"}]
---
# The proxies of control nodes keep these rights when a node selector replaces the Group.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: "keelson:ingress-proxy"}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "keelson:ingress"}
subjects: [{kind: User, name: "keelson:ingress-proxy"}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: "keelson:ingress-proxy", namespace: kube-system}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: "keelson:ingress"}
subjects: [{kind: User, name: "keelson:ingress-proxy"}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: "keelson:ingress-proxy", namespace: keelson-ingress}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: "keelson:ingress"}
subjects: [{kind: User, name: "keelson:ingress-proxy"}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: "keelson:ingress-controller"}
rules:
  - {apiGroups: [""], resources: [secrets, configmaps, nodes], verbs: [list, watch]}
  # For ACME, and confined by the policy keelson-ingress-secrets.
  - {apiGroups: [""], resources: [secrets], verbs: [create, patch]}
  - {apiGroups: [networking.k8s.io], resources: [ingresses/status], verbs: [patch]}
  - {apiGroups: [""], resources: [events], verbs: [create, patch]}
  # For Gateways. The first two are confined by the policy keelson-gateway.
  - {apiGroups: [""], resources: [services], verbs: [create, patch, delete]}
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [create, patch, delete]}
  - {apiGroups: [gateway.networking.k8s.io], resources: [gatewayclasses], verbs: [create]}
  - apiGroups: [gateway.networking.k8s.io]
    resources:
      [gatewayclasses/status, gateways/status, listenersets/status, backendtlspolicies/status,
       httproutes/status, grpcroutes/status, tlsroutes/status, tcproutes/status, udproutes/status]
    verbs: [patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: "keelson:ingress-controller"}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "keelson:ingress-controller"}
subjects: [{kind: User, name: "keelson:ingress"}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: "keelson:ingress-controller", namespace: keelson-ingress}
rules:
  - {apiGroups: [""], resources: [secrets], verbs: [create, update, delete]}
  - {apiGroups: [""], resources: [configmaps], verbs: [create, update, delete]}
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get, create, update]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: "keelson:ingress-controller", namespace: keelson-ingress}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: "keelson:ingress-controller"}
subjects: [{kind: User, name: "keelson:ingress"}]
---
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata:
  name: keelson
  annotations: {ingressclass.kubernetes.io/is-default-class: "true"}
spec: {controller: keelson.io/ingress}
---
# Only adds warnings. Each API server calls the add-on on its own node, and kubeadm fills in the cluster's CA.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: keelson-ingress}
webhooks:
  - name: annotations.ingress.keelson.io
    clientConfig: {url: "https://127.0.0.80:10267/"}
    rules: [{apiGroups: [networking.k8s.io], apiVersions: [v1], resources: [ingresses], operations: [CREATE, UPDATE]}]
    admissionReviewVersions: [v1]
    sideEffects: None
    failurePolicy: Ignore
    timeoutSeconds: 1
---
# Confines a worker to the EndpointSlices of its own node, which RBAC cannot express.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: keelson-ingress}
spec:
  matchConstraints:
    resourceRules:
      - {apiGroups: [discovery.k8s.io], apiVersions: [v1], resources: [endpointslices], operations: [CREATE, UPDATE, DELETE]}
  matchConditions: [{name: worker, expression: "request.userInfo.username.startsWith('keelson:ingress:')"}]
  variables: [{name: node, expression: "request.userInfo.username.split(':')[2]"}]
  validations:
    - message: keelson-ingress may only publish the endpoint of its own node
      expression: >-
        (request.operation == 'DELETE' ? oldObject : object).metadata.name in [variables.node + '-ipv4', variables.node + '-ipv6'] &&
        (request.operation == 'DELETE' ||
        object.metadata.labels['kubernetes.io/service-name'] == 'keelson-ingress' &&
        object.addressType != 'FQDN' && object.endpoints.map(e, size(e.addresses)) == [1] &&
        object.endpoints.all(e, e.nodeName == variables.node && e.hints.forNodes.map(n, n.name) == [variables.node]))
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: keelson-ingress}
spec: {policyName: keelson-ingress, validationActions: [Deny]}
---
# Apart from its own node's endpoint, the controller writes only the Services and EndpointSlices that it made for Gateways.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: keelson-gateway}
spec:
  matchConstraints:
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], resources: [services], operations: [CREATE, UPDATE, DELETE]}
      - {apiGroups: [discovery.k8s.io], apiVersions: [v1], resources: [endpointslices], operations: [CREATE, UPDATE, DELETE]}
  matchConditions:
    - name: controller
      expression: >-
        request.userInfo.username == 'keelson:ingress' &&
        (request.resource.resource == 'services' || request.namespace != 'keelson-ingress')
  validations:
    - message: keelson-ingress may only change the objects that it made for Gateways
      expression: >-
        request.operation == 'CREATE' ||
        has(oldObject.metadata.annotations) && 'ingress.keelson.io/gateway-digest' in oldObject.metadata.annotations
    - message: keelson-ingress may only write a Gateway's Service NAME-keelson, without external IPs, and its EndpointSlices
      expression: >-
        request.operation == 'DELETE' || (request.resource.resource == 'services' ?
        object.metadata.name.endsWith('-keelson') && !has(dyn(object).spec.externalIPs) :
        object.metadata.labels['kubernetes.io/service-name'].endsWith('-keelson'))
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: keelson-gateway}
spec: {policyName: keelson-gateway, validationActions: [Deny]}
---
# Outside its namespace, the controller writes only its ACME account and the TLS Secrets that it has marked.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: keelson-ingress-secrets}
spec:
  matchConstraints:
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], resources: [secrets], operations: [CREATE, UPDATE]}
  matchConditions:
    - {name: controller, expression: "request.userInfo.username == 'keelson:ingress' && request.namespace != 'keelson-ingress'"}
  variables: [{name: mark, expression: "'ingress.keelson.io/acme-sha256'"}]
  validations:
    - message: keelson-ingress may only create its ACME account and marked TLS Secrets
      expression: >-
        object.type == 'kubernetes.io/tls' && has(object.metadata.annotations) && variables.mark in object.metadata.annotations ||
        object.type == 'Opaque' && request.namespace == 'kube-system' && object.metadata.name.matches('^keelson-ingress-acme(-[0-9a-f]{16})?$')
    - message: keelson-ingress may only write tls.crt and tls.key of a TLS Secret
      expression: >-
        object.type != 'kubernetes.io/tls' || object.data.all(key, key in ['tls.crt', 'tls.key'] ||
        request.operation == 'UPDATE' && key in oldObject.data && oldObject.data[key] == object.data[key])
    - message: keelson-ingress may not create a TLS Secret with a name that Keelson reserves
      expression: >-
        object.type != 'kubernetes.io/tls' || request.operation != 'CREATE' || request.namespace != 'kube-system' ||
        !object.metadata.name.matches('^(keelson|kubeadm|bootstrap-token)-')
    - message: keelson-ingress may only change Secrets that it made
      expression: >-
        request.operation == 'CREATE' || has(oldObject.metadata.annotations) && variables.mark in oldObject.metadata.annotations
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: keelson-ingress-secrets}
spec: {policyName: keelson-ingress-secrets, validationActions: [Deny]}
