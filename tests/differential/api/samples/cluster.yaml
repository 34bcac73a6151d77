# Configuration, access control and extension points. Webhooks and policies match no existing resource.
ConfigMap: {data: {a: b}, binaryData: {b: aGk=}}
ConfigMap/immutable: {immutable: true, data: {a: b}}
ConfigMap/metadata:
  $focus: /metadata
  metadata: {labels: {a: b}, finalizers: [example.com/b], ownerReferences: [{apiVersion: v1, kind: Pod, name: a, uid: a, controller: true}]}
Secret: {data: {a: aGk=}}
Secret/tls: {type: kubernetes.io/tls, data: {tls.crt: "", tls.key: ""}}
Secret/registry: {type: kubernetes.io/dockerconfigjson, data: {.dockerconfigjson: e30=}}
Secret/ssh: {type: kubernetes.io/ssh-auth, data: {ssh-privatekey: aGk=}}
ServiceAccount: {metadata: {annotations: {kubernetes.io/enforce-mountable-secrets: "true"}}, secrets: [{name: a}]}
Namespace: {spec: {finalizers: [kubernetes]}, status: {phase: Active}}
Node:
  spec: {podCIDR: 192.0.2.0/24, podCIDRs: [192.0.2.0/24], taints: [{key: a, effect: NoSchedule}]}
  status: {capacity: {cpu: 1}, addresses: [{type: InternalIP, address: 192.0.2.1}], conditions: [{type: Ready, status: "True"}]}
LimitRange: {spec: {limits: [{type: Container, min: {cpu: 100m}, max: {cpu: 1}}, {type: PersistentVolumeClaim, max: {storage: 1Gi}}]}}
ResourceQuota:
  spec:
    hard: {requests.cpu: 1, limits.cpu: 1}
    scopes: [Terminating]
    scopeSelector: {matchExpressions: [{scopeName: PriorityClass, operator: In, values: [a]}]}
  status: {hard: {pods: 1}}
Event: {apiVersion: v1, involvedObject: &regarding {kind: Pod, namespace: default, name: a}}
Event/new:
  apiVersion: events.k8s.io/v1
  regarding: *regarding
  eventTime: "2005-01-01T00:00:00.000000Z"
  reportingController: a
  reportingInstance: a
  action: a
  reason: a
  type: Normal
Lease: {spec: {holderIdentity: a}}
PriorityClass: {value: 1}
RuntimeClass: {handler: a, scheduling: {tolerations: [{operator: Exists}]}}
Role: {rules: [{verbs: [get], apiGroups: [""], resources: [pods]}]}
ClusterRole: {rules: [{verbs: [get], nonResourceURLs: [/a]}], aggregationRule: {clusterRoleSelectors: [{matchLabels: {a: b}}]}}
RoleBinding: &binding {roleRef: {kind: ClusterRole, name: a}, subjects: [{kind: User, name: a}, {kind: ServiceAccount, namespace: a, name: a}]}
ClusterRoleBinding: *binding
TokenReview: {$focus: /spec, spec: {token: a}}
SelfSubjectReview: {$focus: /status}
SubjectAccessReview: {$focus: /spec, spec: {user: a, resourceAttributes: &attributes {verb: get, resource: pods, namespace: default}}}
LocalSubjectAccessReview: {$focus: /spec, spec: {user: a, resourceAttributes: *attributes}}
SelfSubjectAccessReview: {$focus: /spec, spec: {nonResourceAttributes: {verb: get, path: /a}}}
SelfSubjectRulesReview: {$focus: /spec, spec: {namespace: default}}
FlowSchema:
  $createOnly: true # The API server writes its status in the background.
  spec:
    priorityLevelConfiguration: {name: a}
    rules:
      - subjects: [{kind: ServiceAccount, serviceAccount: {namespace: a, name: a}}, {kind: User, user: {name: a}}]
        resourceRules: [{verbs: [get], apiGroups: [a], resources: [a], namespaces: [a]}]
        nonResourceRules: [{verbs: [get], nonResourceURLs: [/a]}]
PriorityLevelConfiguration: {spec: {type: Limited, limited: {limitResponse: {type: Queue, queuing: {queues: 16}}}}, status: {conditions: [{type: A}]}}
ValidatingWebhookConfiguration:
  webhooks:
    - <<: &webhook {name: a.b.example, sideEffects: None, admissionReviewVersions: [v1]}
      clientConfig: {service: {namespace: a, name: a}}
      rules: &rules [{operations: [CREATE], apiGroups: [none.example], apiVersions: [v1], resources: [things]}]
      matchConditions: [{name: a, expression: "true"}]
MutatingWebhookConfiguration: {webhooks: [{<<: *webhook, clientConfig: {url: "https://a.example"}}]}
ValidatingAdmissionPolicy:
  spec:
    paramKind: {apiVersion: v1, kind: ConfigMap}
    matchConstraints: {resourceRules: *rules}
    variables: [{name: a, expression: "1"}]
    validations: [{expression: "true"}]
    auditAnnotations: [{key: a, valueExpression: "'a'"}]
ValidatingAdmissionPolicyBinding:
  spec: {policyName: a, validationActions: [Deny], paramRef: {name: a, parameterNotFoundAction: Deny}, matchResources: {matchPolicy: Exact}}
APIService:
  $createOnly: true
  metadata: {name: v1.a.example}
  spec: {group: a.example, version: v1, groupPriorityMinimum: 1, versionPriority: 1, service: {namespace: a, name: a}}
CustomResourceDefinition:
  $createOnly: true
  metadata: {name: things.a.example}
  spec:
    group: a.example
    scope: Cluster
    names: {plural: things, kind: Thing}
    versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
CertificateSigningRequest:
  status: {conditions: [{type: Failed, status: "True"}]}
  spec:
    signerName: example.com/b
    usages: [client auth]
    request: |
      LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlHTE1EOENBUUF3RERFS01BZ0dBMVVFQXd3QllUQXFNQVVHQXl0
      bGNBTWhBREkzNDRUbjg1cVlSY1dETWVyRApUSlAvenVGOUxPcGZPZ1k3ZXlBQ0tHc3NvQUF3QlFZREsyVndBMEVBUEFiVEtkekZx
      R2NaZmo3NVp5N0doQ1E0Ck8yNkxmbHpkQWNTT01hdXFVdDUvYXZPY3dialB3RWNyeHJZeHVUT1hmMXMrUVNRL0F6Z0RTYndhalpX
      UURBPT0KLS0tLS1FTkQgQ0VSVElGSUNBVEUgUkVRVUVTVC0tLS0tCg==
ClusterTrustBundle:
  spec:
    trustBundle: &anchor |
      -----BEGIN CERTIFICATE-----
      MIHdMIGQoAMCAQICAQAwBQYDK2VwMAwxCjAIBgNVBAMMAWEwIhgPMDAwMTAxMDEw
      MDAwMDBaGA8wMDAxMDEwMTAwMDAwMFowDDEKMAgGA1UEAwwBYTAqMAUGAytlcAMh
      AGR8EKUZikAO2P59E/zNek4XTR6VEgb4rUwhP3uXV5lMoxMwETAPBgNVHRMBAf8E
      BTADAQH/MAUGAytlcANBANI2DAdhvXAnehQQVCPefhhphOrqvzL8sSGPMtdWFNa5
      JuZj+vXAnxb1D8cUsHh/Ebj9CCjXGAHn/jVNZKKRUwo=
      -----END CERTIFICATE-----
ClusterTrustBundle/signer: {metadata: {name: "a.example:b:c"}, spec: {signerName: a.example/b, trustBundle: *anchor}}
DeviceTaintRule:
  spec:
    deviceSelector: {driver: a.example, pool: a, device: a}
    taint: {key: a, value: b, effect: NoSchedule, timeAdded: "2030-01-01T00:00:00Z"}
