# A valid object of each stored resource, by the path of its collection without a namespace. Its name is `walk` by default.
# The test replaces CA_PEM, REQUEST_PEM and REQUEST_DER.
/api/v1/configmaps: {}
/api/v1/endpoints: {}
/api/v1/events: {involvedObject: {namespace: walk}}
/api/v1/limitranges: {spec: {limits: []}}
/api/v1/namespaces: {}
/api/v1/nodes: {}
/api/v1/persistentvolumeclaims: {spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}
/api/v1/persistentvolumes: {spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, hostPath: {path: /walk}}}
/api/v1/pods: {spec: &pod {containers: [{name: c, image: i}]}}
/api/v1/podtemplates: {template: &template {metadata: {labels: {app: walk}}, spec: *pod}}
/api/v1/replicationcontrollers: {spec: {template: *template}}
/api/v1/resourcequotas: {}
/api/v1/secrets: {}
/api/v1/serviceaccounts: {}
/api/v1/services: {spec: {clusterIP: None}}
/apis/admissionregistration.k8s.io/v1/mutatingadmissionpolicies:
  spec:
    matchConstraints: &nothing {resourceRules: [{apiGroups: [none.test], apiVersions: [v1], resources: [none], operations: [CREATE]}]}
    reinvocationPolicy: Never
    mutations: [{patchType: JSONPatch, jsonPatch: {expression: "[]"}}]
/apis/admissionregistration.k8s.io/v1/mutatingadmissionpolicybindings: {spec: {policyName: none}}
/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations: {}
/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies: {spec: {matchConstraints: *nothing, validations: [{expression: "true"}]}}
/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicybindings: {spec: {policyName: none, validationActions: [Warn]}}
/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations: {}
/apis/apiextensions.k8s.io/v1/customresourcedefinitions:
  metadata: {name: things.walk.test}
  spec:
    group: walk.test
    scope: Namespaced
    names: {plural: things, kind: Thing}
    versions:
    - name: v1
      served: true
      storage: true
      schema: &schema {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
      subresources: &parts {status: {}, scale: {specReplicasPath: .spec.replicas, statusReplicasPath: .status.replicas}}
    - {name: v2, served: true, storage: false, schema: *schema, subresources: *parts}
/apis/apiregistration.k8s.io/v1/apiservices:
  metadata: {name: v1.local.test}
  spec: {group: local.test, version: v1, groupPriorityMinimum: 1, versionPriority: 1}
/apis/apps/v1/controllerrevisions: {revision: 1, data: {}}
/apis/apps/v1/daemonsets: &workload {spec: {selector: &selector {matchLabels: {app: walk}}, template: *template}}
/apis/apps/v1/deployments: *workload
/apis/apps/v1/replicasets: *workload
/apis/apps/v1/statefulsets: *workload
/apis/autoscaling/v1/horizontalpodautoscalers: &autoscaler
  spec: {maxReplicas: 2, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: walk}}
/apis/autoscaling/v2/horizontalpodautoscalers: *autoscaler
/apis/batch/v1/cronjobs:
  spec: {schedule: "@yearly", jobTemplate: &job {spec: {template: {spec: {restartPolicy: Never, containers: [{name: c, image: i}]}}}}}
/apis/batch/v1/jobs: *job
/apis/certificates.k8s.io/v1/certificatesigningrequests: {spec: {signerName: walk.test/signer, usages: [client auth], request: REQUEST_PEM}}
/apis/certificates.k8s.io/v1/clustertrustbundles: {spec: {trustBundle: CA_PEM}}
/apis/certificates.k8s.io/v1/podcertificaterequests:
  spec: {signerName: walk.test/signer, podName: walk, podUID: "1", serviceAccountName: walk, serviceAccountUID: "2",
    nodeName: walk, nodeUID: "3", stubPKCS10Request: REQUEST_DER}
/apis/coordination.k8s.io/v1/leases: {}
/apis/discovery.k8s.io/v1/endpointslices: {addressType: IPv4}
/apis/events.k8s.io/v1/events:
  {metadata: {name: walk-new}, eventTime: "2026-01-01T00:00:00.000000Z", reportingController: walk.test/c, reportingInstance: i,
    action: a, reason: r, type: Normal, regarding: {namespace: walk}}
/apis/flowcontrol.apiserver.k8s.io/v1/flowschemas: {spec: {priorityLevelConfiguration: {name: walk}}}
/apis/flowcontrol.apiserver.k8s.io/v1/prioritylevelconfigurations: {spec: {type: Limited, limited: {limitResponse: {type: Reject}}}}
/apis/networking.k8s.io/v1/ingressclasses: {spec: {controller: walk.test/controller}}
/apis/networking.k8s.io/v1/ingresses: {spec: {defaultBackend: {service: {name: walk, port: {number: 80}}}}}
/apis/networking.k8s.io/v1/ipaddresses: {metadata: {name: 192.0.2.1}, spec: {parentRef: {group: walk.test, resource: things, name: walk}}}
/apis/networking.k8s.io/v1/networkpolicies: {}
/apis/networking.k8s.io/v1/servicecidrs: {spec: {cidrs: [192.0.2.0/24]}}
/apis/node.k8s.io/v1/runtimeclasses: {handler: walk}
/apis/policy/v1/poddisruptionbudgets: {}
/apis/rbac.authorization.k8s.io/v1/clusterrolebindings: &binding {roleRef: {kind: ClusterRole, name: walk}}
/apis/rbac.authorization.k8s.io/v1/clusterroles: {}
/apis/rbac.authorization.k8s.io/v1/rolebindings: *binding
/apis/rbac.authorization.k8s.io/v1/roles: {}
/apis/resource.k8s.io/v1/deviceclasses: {}
/apis/resource.k8s.io/v1/devicetaintrules: {spec: {taint: {key: walk.test/taint, effect: NoSchedule}}}
/apis/resource.k8s.io/v1/resourceclaims: {}
/apis/resource.k8s.io/v1/resourceclaimtemplates: {}
/apis/resource.k8s.io/v1/resourceslices: {spec: {driver: walk.test, nodeName: walk, pool: {name: walk, resourceSliceCount: 1}}}
/apis/scheduling.k8s.io/v1/priorityclasses: {value: 1}
/apis/storage.k8s.io/v1/csidrivers: {}
/apis/storage.k8s.io/v1/csinodes: {spec: {drivers: []}}
/apis/storage.k8s.io/v1/csistoragecapacities: {storageClassName: walk}
/apis/storage.k8s.io/v1/storageclasses: {provisioner: walk.test}
/apis/storage.k8s.io/v1/volumeattachments: {spec: {attacher: walk.test, nodeName: walk, source: {persistentVolumeName: walk}}}
/apis/storage.k8s.io/v1/volumeattributesclasses: {driverName: walk.test, parameters: {a: b}}
/apis/storagemigration.k8s.io/v1/storageversionmigrations: {spec: {resource: {group: walk.test, resource: things}}}
/apis/walk.test/v1/things: &thing {spec: {replicas: 1}}
/apis/walk.test/v2/things: *thing
# The bodies of requests that store no object of their own.
/api/v1/bindings: &bind {target: {name: walk}}
/api/v1/pods/binding: *bind
/api/v1/pods/eviction: {apiVersion: policy/v1, kind: Eviction}
/api/v1/serviceaccounts/token: {spec: {}}
/apis/authentication.k8s.io/v1/selfsubjectreviews: {metadata: {name: ""}}
/apis/authentication.k8s.io/v1/tokenreviews: {metadata: {name: ""}, spec: {token: admin}}
/apis/authorization.k8s.io/v1/localsubjectaccessreviews:
  {metadata: {name: ""}, spec: {user: walk, resourceAttributes: &question {namespace: walk, verb: get, resource: pods}}}
/apis/authorization.k8s.io/v1/selfsubjectaccessreviews: {metadata: {name: ""}, spec: {resourceAttributes: *question}}
/apis/authorization.k8s.io/v1/selfsubjectrulesreviews: {metadata: {name: ""}, spec: {namespace: walk}}
/apis/authorization.k8s.io/v1/subjectaccessreviews: {metadata: {name: ""}, spec: {user: walk, resourceAttributes: *question}}
