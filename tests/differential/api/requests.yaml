# Fixed requests by suite. A row is a request line followed by bodies, each sent on its own; a string is sent as it is.
# `~` stands for namespaces/default. Rows without dryRun are sent first, in order, and must succeed.
bodies:
  - - POST /api/v1/~/secrets?dryRun=All
    - '{"metadata":{"name":"a"},"stringData":{"a":"\ud83d","b":"\ude00\ud83d\ude00","c":"\\ud83d"}}'
    - {metadata: {name: a}, data: {a: "aGVs\nbG8=\n", b: null, c: aGl=, d: [104, 105]}}
    - {metadata: {name: a}, data: {a: aGk}}
    - {metadata: {name: a}, data: {a: aGk=aGk=}}
    - {metadata: {name: a}, data: {a: "aG\n=k"}}
    - {metadata: {name: a}, data: {a: aG=}}
    - {metadata: {name: a}, data: {a: 1.5}}
    - {metadata: {name: a}, data: []}
    - {metadata: {name: 1}}
    - {metadata: {generateName: generated-}}
    - {metadata: {name: a, creationTimestamp: "2001-02-30T00:00:00Z"}}
    - {metadata: {name: a, creationTimestamp: "2001-02-03T00:00:60Z"}}
    - {metadata: {name: a, creationTimestamp: "2001-02-03T00:00:00z"}}
    - {metadata: {name: a, creationTimestamp: "2001-02-03T00:00:00+0100"}}
    - {metadata: {name: a, creationTimestamp: 1}}
    - {metadata: {name: a, managedFields: [{}]}}
    - {metadata: {name: a, managedFields: [{manager: a, operation: Apply, fieldsV1: {"f:type": {}}}]}}
    - '{"metadata":{"name":"a","generation":2.0}}'
    - '{"metadata":{"name":"a"},"metadata":{"labels":{"a":"b"}}}'
    - '{"metadata":{"name":"a"},}'
    - '{"immutable":trux}'
    - '[]'
  - - POST /api/v1/~/configmaps?dryRun=All&fieldValidation=Strict
    - '{"z":1,"metadata":{"name":"a","name":"a","b":{"c":1,"c":2}},"a":1,"a":2,"data":{"k":"1","k":"2"}}'
  - - POST-YAML /api/v1/~/configmaps?dryRun=All&fieldValidation=Strict
    - &repeated "metadata: {name: a}\nother: 1\ndata:\n  a: b\n  a: c\n"
  - - POST-YAML /api/v1/~/configmaps?dryRun=All
    - *repeated
    - "\uFEFFmetadata:\r\n  name: a\r\n---\r\n"
    - "metadata: {name: a}\ndata:\n  on: \"one\n  two\"\n  0x10: 2001-01-01\n"
    - "metadata: {name: a}\ndata: {a: yes}"
    - "metadata: {name: a}\ndata: a: b"
patches:
  - - POST /apis/apps/v1/~/deployments
    - &deployment
      apiVersion: apps/v1
      kind: Deployment
      metadata: {name: patched, labels: {a: b}}
      spec:
        selector: {matchLabels: {app: a}}
        template:
          metadata: {labels: {app: a}}
          spec: {containers: [{name: app, image: a, args: [a, b], env: [{name: A}, {name: B}, {name: A, value: b}], resources: {limits: {memory: 1Gi}}}]}
  - - POST /api/v1/~/configmaps
    - {metadata: {name: repeated, finalizers: [a.io/a, a.io/b, a.io/b, a.io/a, a.io/c, a.io/d, a.io/e, a.io/a]}}
  - - STRATEGIC /api/v1/~/configmaps/repeated?dryRun=All
    - {metadata: {finalizers: []}}
  - - STRATEGIC /apis/apps/v1/~/deployments/patched?dryRun=All
    - '{"spec":{"replicas":2.0}}'
    - {spec: {replicas: 2.5}}
    - {spec: {replicas: "2"}}
    - {spec: {paused: 1}}
    - {spec: a}
    - {spec: {other: {a: b}}}
    - {metadata: {labels: invalid}}
    - {metadata: {labels: [a]}}
    - {metadata: {labels: {a: 1}}}
    - {metadata: {labels: {a: true}}}
    - {metadata: {finalizers: a}}
    - {metadata: {finalizers: {a: b}}}
    - {spec: {strategy: {$retainKeys: [type], type: Recreate, rollingUpdate: null}}}
    - {spec: {strategy: {$retainKeys: type}}}
    - {spec: {template: {spec: {containers: [{image: b}]}}}}
    - {spec: {template: {spec: {containers: [a]}}}}
    - {spec: {template: {spec: {$setElementOrder/containers: a}}}}
    - {spec: {template: {spec: {containers: [{name: app, env: [{name: A, value: c}]}]}}}}
    - {spec: {template: {spec: {containers: [{name: app, resources: {limits: {memory: "1073741824"}}}]}}}}
    - '[]'
    - '{'
  - - MERGE /apis/apps/v1/~/deployments/patched?dryRun=All
    - '{"spec":{"replicas":2.0}}'
    - {metadata: {labels: invalid}}
    - {metadata: {managedFields: []}}
    - {metadata: {managedFields: [{}]}}
    - '[]'
  - - JSON-PATCH /apis/apps/v1/~/deployments/patched?dryRun=All
    - [{op: remove, path: /spec/template/spec/containers/0/args/-1}]
    - [{op: add, path: /spec/template/spec/containers/0/args/-1, value: c}]
    - [{op: replace, path: /spec/template/spec/containers/-1/args/-2, value: c}]
    - [{op: other, path: /spec}]
    - [{op: remove}]
    - [{op: add, path: spec/replicas, value: 2}]
    - [{op: test, path: /spec/paused, value: null}]
    - {}
  - - APPLY /apis/apps/v1/~/deployments/patched?dryRun=All&fieldManager=a&force=true
    - '{"apiVersion":"apps/v1","kind":"Deployment","metadata":{"name":"patched"},"spec":{"replicas":2.0}}'
    - *deployment
    - {<<: *deployment, spec: {replicas: "2"}}
    - {<<: *deployment, spec: {other: 1}}
    - {<<: *deployment, spec: {template: {metadata: {labels: {a: 1}}}}}
    - {<<: *deployment, spec: {template: {spec: {containers: [{image: b}]}}}}
    - {<<: *deployment, spec: {template: {spec: {containers: [{name: app, env: [{name: A, value: c}]}]}}}}
  - - MERGE /apis/apps/v1/~/deployments/patched/scale?dryRun=All
    - {spec: {replicas: 0}}
    - {spec: {replicas: -1}}
repeated-keys:
  - - APPLY /api/v1/~/configmaps/repeated?fieldManager=m&dryRun=All
    - "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: repeated}\ndata:\n  a: b\n  a: c\n  b: c\n  b: d\n"
applied-kind:
  - - APPLY /api/v1/~/configmaps/other?fieldManager=m&dryRun=All
    - {apiVersion: v1, kind: Secret, metadata: {name: other}}
    - {apiVersion: v2, kind: ConfigMap, metadata: {name: other}}
schedules:
  - - POST /apis/batch/v1/~/cronjobs
    - {metadata: {name: timed}, spec: {schedule: "@daily", jobTemplate: {spec: {template: {spec: {restartPolicy: Never, containers: &containers [{name: app, image: a}]}}}}}}
  - - MERGE /apis/batch/v1/~/cronjobs/timed?dryRun=All
    - {spec: {timeZone: Europe/Berlin}}
    - {spec: {timeZone: europe/berlin}}
    - {spec: {timeZone: utc}}
    - {spec: {timeZone: Local}}
    - {spec: {timeZone: local}}
    - {spec: {timeZone: Etc/Unknown}}
    - {spec: {timeZone: ../UTC}}
    - {spec: {schedule: "0,30, * * * *"}}
    - {spec: {schedule: "60 * * * *"}}
    - {spec: {schedule: "TZ=UTC * * * *"}}
    - {spec: {schedule: "@every 1d"}}
pod-subresources:
  - - POST /api/v1/~/pods
    - {metadata: {name: parts}, spec: {containers: [{name: app, image: a, resources: {requests: {cpu: 1}}}]}}
  - - STRATEGIC /api/v1/~/pods/parts/resize?dryRun=All
    - {spec: {containers: [{name: app, resources: {requests: {cpu: 2}}}]}}
    - {spec: {containers: [{name: app, resources: {requests: null}}]}}
    - {spec: {containers: [{name: app, resources: {requests: {ephemeral-storage: 1}}}]}}
    - {spec: {containers: [{name: app, resizePolicy: [{resourceName: cpu, restartPolicy: RestartContainer}]}]}}
  - - STRATEGIC /api/v1/~/pods/parts/ephemeralcontainers?dryRun=All
    - {spec: {ephemeralContainers: [{name: debug, image: a, targetContainerName: app}]}}
    - {spec: {ephemeralContainers: [{name: app, image: a, ports: [{containerPort: 1}]}]}}
  - - POST /api/v1/~/pods/parts/binding?dryRun=All
    - {metadata: {name: parts}, target: {name: a}}
    - {metadata: {name: parts}, target: {kind: Pod}}
warnings:
  - - POST /api/v1/~/podtemplates?dryRun=All
    - metadata: {name: a}
      template:
        metadata:
          annotations:
            scheduler.alpha.kubernetes.io/critical-pod: ""
            security.alpha.kubernetes.io/sysctls: ""
            seccomp.security.alpha.kubernetes.io/pod: runtime/default
            container.seccomp.security.alpha.kubernetes.io/app: runtime/default
            container.apparmor.security.beta.kubernetes.io/app: runtime/default
        spec:
          nodeSelector: {node-role.kubernetes.io/master: "", beta.kubernetes.io/arch: a}
          containers:
            - name: app
              image: a
              env: [{name: A}, {name: A, value: $(A)b}, {name: B}, {name: C, value: $(B)}, {name: B}, {name: C, value: $(C)}]
              ports: [{name: a, containerPort: 1}, {containerPort: 1, hostPort: 1}, {containerPort: 1, hostPort: 1, hostIP: 192.0.2.1}]
            - {name: other, image: a, ports: [{name: a, containerPort: 1}, {containerPort: 2, hostIP: 192.0.2.1}]}
          volumes:
            - {name: a, secret: {secretName: a, items: &items [{key: a, path: a}, {key: a, path: a/b}, {key: a, path: a/}]}}
            - {name: b, downwardAPI: {items: [&file {path: a/b/c, fieldRef: {fieldPath: metadata.name}}, *file]}}
            - {name: c, projected: {sources: [{}, {configMap: {name: a, items: *items}}, {serviceAccountToken: {path: a}}, {downwardAPI: {items: [*file]}}]}}
  - - POST /api/v1/~/resourcequotas?dryRun=All
    - {metadata: {name: a}, spec: {hard: {cpu: 2, limits.cpu: 1, requests.memory: 2, limits.memory: 1}}}
  - - POST /api/v1/persistentvolumes?dryRun=All
    - metadata: {name: a, annotations: {volume.beta.kubernetes.io/storage-class: a, volume.beta.kubernetes.io/mount-options: a}}
      spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1}, rbd: {monitors: [a], image: a}}
  - - POST /apis/batch/v1/~/jobs?dryRun=All
    - {metadata: {name: a}, spec: {completionMode: Indexed, completions: 100001, parallelism: 10001, template: {spec: {restartPolicy: Never, containers: *containers}}}}
  - - POST /api/v1/~/secrets?dryRun=All
    - {metadata: {name: a}, type: kubernetes.io/tls, stringData: {tls.crt: &key "-----BEGIN PRIVATE KEY-----\naGk=\n-----END PRIVATE KEY-----\n", tls.key: ""}}
    - {metadata: {name: a}, type: kubernetes.io/tls, stringData: {tls.crt: &crt "-----BEGIN CERTIFICATE-----\naGk=\n-----END CERTIFICATE-----\n", tls.key: ""}}
    - {metadata: {name: a}, type: kubernetes.io/tls, stringData: {tls.crt: *crt, tls.key: *crt}}
    - {metadata: {name: a}, type: kubernetes.io/tls, stringData: {tls.crt: *crt, tls.key: *key}}
service-types:
  - - POST /api/v1/~/services
    - {metadata: {name: changing}, spec: {type: LoadBalancer, ports: [{name: a, port: 80, nodePort: 30020}]}}
  - - MERGE /api/v1/~/services/changing/status
    - {status: {loadBalancer: {ingress: [{ip: 192.0.2.1}]}}}
  - - MERGE /api/v1/~/services/changing?dryRun=All
    - {spec: {type: ClusterIP}}
    - {spec: {type: ExternalName, externalName: a.example}}
    - {spec: {allocateLoadBalancerNodePorts: false}}
    - {spec: {ports: [{name: a, port: 81}]}}
    - {spec: {ipFamilyPolicy: RequireDualStack}}
immutability:
  - - POST /apis/apps/v1/~/statefulsets
    - metadata: {name: fixed}
      spec:
        selector: {matchLabels: {app: a}}
        template: {metadata: {labels: {app: a}}, spec: {containers: [{name: app, image: a, resources: &fine {limits: {cpu: "0.0005", memory: 1.2Gi}}}]}}
        volumeClaimTemplates: [{metadata: {name: a}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}]
  - - POST /api/v1/~/pods
    - {metadata: {name: fixed}, spec: {containers: [{name: app, image: a, resources: *fine}]}}
  - - JSON-PATCH /apis/apps/v1/~/statefulsets/fixed?dryRun=All
    - [{op: add, path: /spec/volumeClaimTemplates/0/spec/resources/requests/storage, value: "1073741824"}]
  - - MERGE /api/v1/~/pods/fixed?dryRun=All
    - {spec: {securityContext: {runAsUser: 0}}}
    - {spec: {nodeSelector: {a: ""}}}
    - {spec: {containers: [{name: app, image: a, resources: *fine}]}}
autoscaler-versions:
  - - POST /apis/autoscaling/v2/~/horizontalpodautoscalers
    - metadata: {name: both}
      spec:
        maxReplicas: 2
        scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: a}
        behavior: {scaleDown: {stabilizationWindowSeconds: 1}}
        metrics:
          - {type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 50}}}
          - {type: External, external: {metric: {name: a}, target: {type: Value, value: 1}}}
  - [GET /apis/autoscaling/v1/~/horizontalpodautoscalers/both, ""]
  - [MERGE /apis/autoscaling/v1/~/horizontalpodautoscalers/both, {spec: {maxReplicas: 3}}]
  - [GET /apis/autoscaling/v2/~/horizontalpodautoscalers/both, ""]
unknown-paths:
  - [GET /none?dryRun=All, ""]
  - [GET /apis/none.example/v1/things?dryRun=All, ""]
  - [GET /apis/extensions/v1beta1?dryRun=All, ""]
  - [GET /apis/apps/v9/deployments?dryRun=All, ""]
  - [GET /api/v1/things?dryRun=All, ""]
  - [GET /api/v1/~/configmaps/a%25b?dryRun=All, ""]
  - [GET /api/v1/~/configmaps/a%2fb?dryRun=All, ""]
  - [GET /api/v1/~/pods/a%25b/unknown?dryRun=All, ""]
preconditions:
  - [POST /api/v1/~/serviceaccounts, {metadata: {name: guarded}}]
  - [POST /api/v1/~/replicationcontrollers, {metadata: {name: guarded}, spec: {template: {metadata: {labels: {a: b}}, spec: {containers: *containers}}}}]
  - [POST /api/v1/~/serviceaccounts/guarded/token?dryRun=All, {metadata: {uid: a}}, {metadata: {name: a}}, {metadata: {namespace: a}}]
  - [MERGE /api/v1/~/replicationcontrollers/guarded/scale?dryRun=All, {metadata: {uid: a}, spec: {replicas: 2}}]
ownership:
  - [POST /api/v1/~/configmaps, {metadata: {name: owned}, data: {a: b}}]
  - - APPLY /api/v1/~/configmaps/owned?dryRun=All&fieldManager=other
    - {apiVersion: v1, kind: ConfigMap, metadata: {name: owned}, data: {a: b}}
    - {apiVersion: v1, kind: ConfigMap, metadata: {name: owned, creationTimestamp: null}, data: {a: b}}
    - {apiVersion: v1, kind: ConfigMap, metadata: {name: owned}, binaryData: {b: a!}}
  - - POST /apis/batch/v1/~/jobs?dryRun=All
    - {metadata: {name: a}, spec: {template: {metadata: {labels: {a: b}}, spec: {restartPolicy: Never, containers: *containers}}}}
  - - POST /api/v1/~/pods?dryRun=All
    - {metadata: {name: a}, spec: {containers: [{name: a, image: a, env: [{name: <a&b>}]}]}}
node-ports:
  - [POST /api/v1/~/services, {metadata: {name: shared}, spec: {type: NodePort, ports: [&tcp {name: a, port: 53, nodePort: 30030}]}}]
  - [MERGE /api/v1/~/services/shared, {spec: {ports: [*tcp, {name: b, port: 53, protocol: UDP}]}}]
  - - POST /api/v1/~/services?dryRun=All
    - {metadata: {name: a}, spec: {type: NodePort, ports: [{name: a, port: 1, nodePort: 30031}, {name: b, port: 2, protocol: UDP, nodePort: 30031}]}}
validation:
  - [POST /api/v1/nodes, {metadata: {name: checked}}]
  - [POST /api/v1/~/pods, {metadata: {name: checked}, spec: {containers: *containers}}]
  - [POST /apis/batch/v1/~/jobs, {metadata: {name: checked}, spec: {template: &once {spec: {restartPolicy: Never, containers: *containers}}}}]
  - [POST /apis/coordination.k8s.io/v1/~/leases, {metadata: {name: checked}, spec: {preferredHolder: a}}]
  - [MERGE /apis/coordination.k8s.io/v1/~/leases/checked?dryRun=All, {metadata: {generateName: A_}}]
  - [MERGE /api/v1/nodes/checked/status?dryRun=All, {status: {nodeInfo: {swap: {capacity: 0}}}}]
  - [MERGE /apis/batch/v1/~/jobs/checked/status?dryRun=All, {status: {failedIndexes: ""}}]
  - [POST /apis/batch/v1/~/jobs?dryRun=All, {metadata: {name: a}, spec: {template: *once, completionMode: "", backoffLimitPerIndex: 1}}]
  - - MERGE /api/v1/~/pods/checked/status?dryRun=All
    - {metadata: {deletionGracePeriodSeconds: 1}}
    - {status: {podIPs: [{ip: 192.0.2.1}, {ip: "::ffff:192.0.2.2"}]}}
  - [POST /api/v1/nodes?dryRun=All, {metadata: {name: a}, status: {nodeInfo: {swap: {capacity: 0}}}}]
  - [POST /api/v1/~/pods?dryRun=All, {metadata: {name: a}, spec: {containers: *containers, volumes: [{name: a, storageos: {volumeName: a}}]}}]
  - [MERGE /api/v1/~/pods/checked/ephemeralcontainers?dryRun=All, {spec: {ephemeralContainers: [{name: e, image: a, lifecycle: {}}]}}]
  - [POST /api/v1/nodes?dryRun=All, {metadata: {name: a}, spec: {podCIDRs: ["2001:db8::/64", text]}}]
  - [POST /api/v1/persistentvolumes?dryRun=All, {metadata: {name: a}, spec: {nfs: {}, glusterfs: {}}}]
  - [POST /apis/resource.k8s.io/v1/deviceclasses?dryRun=All, {metadata: {name: a}, spec: {selectors: [{cel: {expression: ""}}]}}]
  - - POST /api/v1/~/pods?dryRun=All
    - metadata: {name: a}
      spec: {containers: *containers, volumes: [{name: a, ephemeral: {volumeClaimTemplate: {metadata: {uid: a, deletionGracePeriodSeconds: 0}}}}]}
deallocation:
  - - POST /apis/resource.k8s.io/v1/~/resourceclaims
    - {metadata: {name: released}, spec: {devices: {requests: [{name: a, exactly: {deviceClassName: a}}]}}}
  - - MERGE /apis/resource.k8s.io/v1/~/resourceclaims/released/status
    - status:
        devices: [&device {driver: a.example, pool: a, device: a}]
        allocation: {devices: {results: [{<<: *device, request: a}]}}
    - {status: {allocation: null}}
schemas:
  - - POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions?dryRun=All
    - metadata: {name: things.b.example}
      spec:
        <<: &definition {group: b.example, scope: Cluster, names: {plural: things, kind: Thing}}
        versions:
          - <<: &version {name: v1, served: true, storage: true}
            schema:
              openAPIV3Schema:
                type: object
                properties:
                  metadata: {type: object, properties: {name: {type: string, default: 1.5}}}
                  a: {type: "null", default: 1}
                  b: {type: array, x-kubernetes-list-type: map, items: {type: object}, default: [1]}
                  c: {type: object, additionalProperties: {type: string}, default: {a: 1}}
    - metadata: {name: things.b.example}
      spec:
        <<: *definition
        versions:
          - <<: *version
            schema:
              openAPIV3Schema:
                type: object
                properties:
                  a: {type: array, format: colour, items: {type: string}, default: {}}
                  b:
                    type: object
                    default: {a: {a: 1}}
                    properties: {a: &embedded {type: object, x-kubernetes-embedded-resource: true, properties: {a: {type: boolean}}}}
                  c: {type: object, default: {a: {a: 1}}, additionalProperties: *embedded}
                  d: {type: array, default: [{a: 1}], items: *embedded}
    - metadata: {name: things.b.example}
      spec:
        <<: *definition
        versions: [{<<: *version, selectableFields: [{jsonPath: ""}], schema: {openAPIV3Schema: {type: object, id: a}}}]
repeated-owners:
  - - POST /api/v1/~/configmaps
    - &repeating {metadata: {name: repeating, ownerReferences: [&owner {apiVersion: v1, kind: Pod, name: a, uid: a}, *owner]}}
  - [PUT /api/v1/~/configmaps/repeating?dryRun=All, *repeating]
  - [MERGE /api/v1/~/configmaps/repeating?dryRun=All, *repeating]
tables:
  - [POST /api/v1/~/services, {metadata: {name: printed}, spec: {type: LoadBalancer, ports: [{port: 80}]}}]
  - - TABLE-MERGE /api/v1/~/services/printed/status?dryRun=All
    - {status: {loadBalancer: {ingress: [{ip: 192.0.2.2}, {ip: 192.0.2.1}, {ip: 192.0.2.2}]}}}
  - [TABLE-POST /apis/discovery.k8s.io/v1/~/endpointslices?dryRun=All, {metadata: {name: a}, addressType: IPv4, ports: [{name: http}]}]
  - - TABLE-POST /apis/flowcontrol.apiserver.k8s.io/v1/flowschemas?dryRun=All
    - {metadata: {name: a}, spec: {priorityLevelConfiguration: {name: a}}}
  - - TABLE-POST /apis/flowcontrol.apiserver.k8s.io/v1/prioritylevelconfigurations?dryRun=All
    - {metadata: {name: a}, spec: {type: Limited, limited: {limitResponse: {type: Queue}}}}
  - [TABLE-POST /api/v1/nodes?dryRun=All, {metadata: {name: a}, status: {addresses: [{type: InternalIP}]}}]
  - [TABLE-POST /api/v1/~/events?dryRun=All, {metadata: {name: a}, count: -1}]
  - [POST /api/v1/~/pods, {metadata: {name: printed}, spec: {containers: *containers}}]
  - [TABLE-MERGE /api/v1/~/pods/printed/status?dryRun=All, {status: {phase: Failed}}, {status: {phase: Succeeded}}]
apply-type-errors:
  - - APPLY /api/v1/~/pods/a?dryRun=All&fieldManager=a
    - {apiVersion: v1, kind: Pod, metadata: {name: a}, spec: {containers: [{name: a, ports: [text]}]}}
    - {apiVersion: v1, kind: Pod, metadata: {name: a}, spec: {overhead: {cpu: text}}}
service-families:
  - - POST /api/v1/~/services
    - {metadata: {name: addressed}, spec: {ports: [{port: 80}]}}
    - {metadata: {name: unselecting}, spec: {clusterIP: None}}
    - {metadata: {name: preferring}, spec: {clusterIP: None, ipFamilyPolicy: PreferDualStack}}
  - - PUT /api/v1/~/services/addressed?dryRun=All
    - {metadata: {name: addressed}, spec: {ports: [{port: 80}], clusterIP: "2001:db8::1"}}
    - {metadata: {name: addressed}, spec: {ports: [{port: 80}], clusterIPs: ["2001:db8::1"]}}
  - - PUT /api/v1/~/services/unselecting?dryRun=All
    - {metadata: {name: unselecting}, spec: {clusterIP: None, selector: {a: b}}}
    - {metadata: {name: unselecting}, spec: {clusterIP: None, selector: {a: b}, ipFamilyPolicy: SingleStack}}
    - {metadata: {name: unselecting}, spec: {clusterIP: 192.0.2.7}}
  - [MERGE /api/v1/~/services/unselecting?dryRun=All, {spec: {selector: {a: b}}}]
  - [MERGE /api/v1/~/services/preferring?dryRun=All, {spec: {selector: {a: b}}}]
replaced-lists:
  - - POST /apis/networking.k8s.io/v1/~/networkpolicies
    - {metadata: {name: replaced}, spec: {egress: [{}]}}
  - - STRATEGIC /apis/networking.k8s.io/v1/~/networkpolicies/replaced?dryRun=All
    - {spec: {egress: [{to: &nulled [{podSelector: {matchLabels: {a: null}}}]}]}}
    - {spec: {ingress: [{from: *nulled}]}}
exact-floats:
  - - POST /apis/apps/v1/~/controllerrevisions?dryRun=All
    - '{"metadata":{"name":"a"},"revision":1,"data":{"a":[94.52706955539223,23.308445025757262,99.25434121760651]}}'
order-of-errors:
  - - POST /api/v1/~/services?dryRun=All
    - {metadata: {name: a}, spec: &local {type: LoadBalancer, externalTrafficPolicy: Local, ports: [{port: 80}], healthCheckNodePort: -1}}
    - {metadata: {name: a}, spec: {<<: *local, selector: {a: not valid}}}
    - {metadata: {name: a}, spec: {<<: *local, selector: {a: not valid}, healthCheckNodePort: 65536}}
    - {metadata: {name: a}, spec: {clusterIP: 127.0.0.1}}
    - {metadata: {name: a}, spec: {type: NodePort, ports: [{name: a, port: 0, nodePort: 30011}, {name: b, port: 81, nodePort: 30011}]}}
  - - POST /api/v1/~/pods?dryRun=All
    - {metadata: {name: Invalid, annotations: {container.apparmor.security.beta.kubernetes.io/a: unconfined}}, spec: {containers: [{name: a, image: a}]}}
  - - POST /apis/policy/v1/~/poddisruptionbudgets?dryRun=All
    - {metadata: {name: a, finalizers: ["not valid"]}, spec: {minAvailable: -1}}
    - {metadata: {name: a, finalizers: ["not valid"]}, spec: {minAvailable: 1}}
  - - POST /api/v1/~/events?dryRun=All
    - {metadata: {name: a, ownerReferences: [{}]}, involvedObject: {namespace: other}}
  - [POST /apis/batch/v1/~/jobs, {metadata: {name: ordered}, spec: {template: {spec: {restartPolicy: Never, containers: [{name: a, image: a}]}}}}]
  - [MERGE /apis/batch/v1/~/jobs/ordered?dryRun=All, {metadata: {uid: other}}]
  - [POST /api/v1/namespaces, {metadata: {name: ordered}}]
  - [MERGE /api/v1/namespaces/ordered/status?dryRun=All, {metadata: {deletionTimestamp: "2001-02-03T00:00:00Z"}}]
  - - POST /apis/flowcontrol.apiserver.k8s.io/v1/flowschemas
    - {metadata: {name: ordered}, spec: {priorityLevelConfiguration: {name: catch-all}}}
  # The server writes this status in the background, so only a refusal can be compared.
  - - MERGE /apis/flowcontrol.apiserver.k8s.io/v1/flowschemas/ordered/status?dryRun=All
    - {metadata: {uid: other}, status: {conditions: [{status: "True"}]}}
  - - POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions?dryRun=All
    - metadata: {name: orders.example.com}
      spec:
        group: example.com
        scope: Cluster
        names: {plural: orders, kind: Order}
        versions:
          - name: v1
            served: true
            storage: true
            schema: {openAPIV3Schema: {type: object, id: a, x-kubernetes-validations: [{rule: "true", fieldPath: .absent}]}}
dependent-errors:
  - - POST /apis/networking.k8s.io/v1/~/networkpolicies?dryRun=All
    - {metadata: {name: a}, spec: {ingress: [{from: [{ipBlock: {cidr: 10.0.0.0/8, except: [192.0.02.0/24, 10.01.0.0/16]}}]}]}}
    - {metadata: {name: a}, spec: {ingress: [{from: [{ipBlock: {cidr: 010.0.0.0/8, except: [192.0.2.0/24]}}]}]}}
    - {metadata: {name: a}, spec: {ingress: [{from: [{ipBlock: {cidr: a, except: [b]}}, {ipBlock: {except: [b]}}]}]}}
  - - POST /api/v1/~/podtemplates?dryRun=All
    - metadata: {name: a}
      template:
        spec:
          containers: *containers
          volumes:
            - {name: a, projected: {sources: [{clusterTrustBundle: {name: a}}, {clusterTrustBundle: {name: b}}]}}
            - {name: b, projected: {sources: [{clusterTrustBundle: {name: a}}, {secret: {name: a, items: [{key: a}, {key: b}]}}]}}
  - - POST /apis/apps/v1/~/replicasets
    - &selecting
      metadata: {name: selecting}
      spec: {selector: {matchLabels: {app: a}}, template: {metadata: {labels: {app: a}}, spec: {containers: *containers}}}
  - [POST /apis/apps/v1/~/deployments, *selecting]
  - [POST /apis/apps/v1/~/statefulsets, *selecting]
  - - MERGE /apis/apps/v1/~/replicasets/selecting?dryRun=All
    - &unreadable {spec: {selector: {matchLabels: {app: not valid}}, template: {spec: {nodeName: Not valid}}}}
  - [MERGE /apis/apps/v1/~/deployments/selecting?dryRun=All, *unreadable]
  - - MERGE /apis/apps/v1/~/statefulsets/selecting?dryRun=All
    - *unreadable
    - {spec: {volumeClaimTemplates: [{metadata: {}}], template: {spec: {volumes: [{}]}}}}
  - - POST /api/v1/~/podtemplates?dryRun=All
    - {metadata: {name: a}, template: {spec: {containers: *containers, dnsPolicy: None, dnsConfig: {options: [{}]}}}}
  - - POST /apis/networking.k8s.io/v1/~/ingresses
    - {metadata: {name: typed}, spec: {rules: [{http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: a, port: {number: 80}}}}]}}]}}
  - - MERGE /apis/networking.k8s.io/v1/~/ingresses/typed?dryRun=All
    - {spec: {rules: [{http: {paths: [{path: /, backend: {service: {name: a, port: {number: -1}}}}]}}]}}
  - - POST /api/v1/~/services?dryRun=All
    - {metadata: {name: a}, spec: {ipFamilyPolicy: Other, clusterIP: "2001:db8::1", ports: [{port: 80}]}}
  - [POST /apis/certificates.k8s.io/v1/certificatesigningrequests?dryRun=All, {metadata: {name: a%, generateName: a%}}]
  - [POST /api/v1/~/events, {metadata: {name: timed}, involvedObject: {namespace: default}}]
  - [STRATEGIC /api/v1/~/events/timed?dryRun=All, {eventTime: "2001-02-03", metadata: {creationTimestamp: "2001-02-03"}}]
volumes:
  - - POST /api/v1/persistentvolumes?dryRun=All
    - metadata: {name: ab}
      spec: &iscsi-volume
        capacity: {storage: 1Gi}
        accessModes: [ReadWriteOnce]
        iscsi: &iscsi {targetPortal: xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx, lun: 0,
                       iqn: 'iqn.2015-06.com.example:a', initiatorName: 'iqn.2015-06.com.example:b'}
    - {metadata: {name: a}, spec: *iscsi-volume}
  - - POST /api/v1/~/podtemplates?dryRun=All
    - {metadata: {name: a}, template: {spec: {containers: [{name: a, image: a}], volumes: [{name: a, iscsi: *iscsi}, {name: ab, iscsi: *iscsi}]}}}
  - - TABLE-POST /api/v1/~/persistentvolumeclaims?dryRun=All
    - {metadata: {name: a}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}, volumeAttributesClassName: ''}}
generated-names:
  - - POST /apis/networking.k8s.io/v1/ipaddresses?dryRun=All
    - {metadata: {generateName: 192.0.2.1}, spec: {parentRef: {resource: services, name: a}}}
short-versions:
  - - POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions?dryRun=All
    - metadata: {name: things.b.example}
      spec:
        <<: *definition
        versions:
          - <<: *version
            schema:
              openAPIV3Schema:
                type: object
                properties:
                  a: &semver {type: object, properties: {v: {type: string, maxLength: 20}}, default: {v: 1-rc},
                              x-kubernetes-validations: [{rule: 'isSemver(self.v, true)'}]}
                  b: {<<: *semver, default: {v: v1.2+build}}
                  c: {<<: *semver, default: {v: v01.2}}
                  d: {<<: *semver, default: {v: 1.2.03-rc}}
applied-duplicates:
  - - POST /api/v1/~/configmaps
    - {metadata: {name: duplicates, finalizers: [a.io/a, a.io/b, a.io/b, a.io/d]}}
  - - APPLY /api/v1/~/configmaps/duplicates?fieldManager=one&force=true&dryRun=All
    - {apiVersion: v1, kind: ConfigMap, metadata: {name: duplicates, finalizers: [a.io/b, a.io/c]}}
    - {apiVersion: v1, kind: ConfigMap, metadata: {name: duplicates, finalizers: [a.io/b, a.io/c, a.io/e]}}
    - {apiVersion: v1, kind: ConfigMap, metadata: {name: duplicates, finalizers: [a.io/a, a.io/c]}}
    - {apiVersion: v1, kind: ConfigMap, metadata: {name: duplicates, finalizers: [a.io/d, a.io/c, a.io/b]}}
untyped-defaults:
  - - POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions?dryRun=All
    - metadata: {name: things.b.example}
      spec:
        <<: *definition
        versions:
          - <<: *version
            schema: {openAPIV3Schema: {type: object, properties: {a: {x-kubernetes-preserve-unknown-fields: true, default: 1, x-kubernetes-validations: [{rule: 'true'}]}}}}
embedded-resources:
  - - POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions
    - metadata: {name: as.embedded.example}
      spec:
        group: embedded.example
        scope: Cluster
        names: {plural: as, kind: A}
        versions:
          - {name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, properties: {
              one: *embedded, map: {type: object, additionalProperties: *embedded}, list: {type: array, items: *embedded}}}}}
  - [WAIT /apis/embedded.example/v1/as, '']
  - - POST /apis/embedded.example/v1/as?dryRun=All
    - {apiVersion: embedded.example/v1, kind: A, metadata: {name: a}, one: {a: 1}, map: {k: {a: 1}}, list: [{a: 1}]}
shared-fields:
  - - POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions
    - metadata: {name: as.shared.example}
      spec:
        group: shared.example
        scope: Cluster
        names: {plural: as, kind: A}
        versions:
          - {name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, properties: {spec: {type: object, properties: {
              size: {type: integer},
              map: {type: object, x-kubernetes-map-type: atomic, additionalProperties: {type: string}},
              list: {type: array, x-kubernetes-list-type: map, x-kubernetes-list-map-keys: [k],
                     items: {type: object, required: [k], properties: {k: {type: string}, v: {type: integer}}}}}}}}}}
  - - WAIT /apis/shared.example/v1/as
    - ''
  - - APPLY /apis/shared.example/v1/as/a?fieldManager=one
    - {apiVersion: shared.example/v1, kind: A, metadata: {name: a}, spec: {size: 1, map: {a: a}, list: [{k: a, v: 1}]}}
  - - MERGE /apis/shared.example/v1/as/a?fieldManager=kubectl-client-side-apply
    - metadata: {annotations: {kubectl.kubernetes.io/last-applied-configuration: '{"apiVersion":"shared.example/v1","kind":"A","spec":{"map":{"b":"b"}}}'}}
      spec: {map: {b: b}, list: [{k: a, v: 2}]}
  - - APPLY /apis/shared.example/v1/as/a?fieldManager=one&dryRun=All
    - {apiVersion: shared.example/v1, kind: A, metadata: {name: a}, spec: {size: 1}}
  - - APPLY /apis/shared.example/v1/as/a?fieldManager=kubectl&dryRun=All
    - {apiVersion: shared.example/v1, kind: A, metadata: {name: a}, spec: {size: 2, map: {b: c}}}
last-applied:
  - - POST /apis/discovery.k8s.io/v1/~/endpointslices?fieldManager=kubectl-client-side-apply
    - <<: &slice {apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, endpoints: [{addresses: [10.1.0.1]}]}
      metadata:
        name: applied
        annotations: {kubectl.kubernetes.io/last-applied-configuration: '{"apiVersion":"discovery.k8s.io/v1","kind":"EndpointSlice","endpoints":[{"addresses":["10.1.0.1"]}]}'}
  - [APPLY /apis/discovery.k8s.io/v1/~/endpointslices/applied?fieldManager=kubectl&dryRun=All, {<<: *slice, metadata: {name: applied}}]
  - [POST /api/v1/~/services?fieldManager=other, {metadata: {name: applied}, spec: {selector: {a: a}, ports: [{port: 80}]}}]
  - - MERGE /api/v1/~/services/applied?fieldManager=kubectl-client-side-apply
    - metadata: {annotations: {kubectl.kubernetes.io/last-applied-configuration: '{"apiVersion":"v1","kind":"Service","spec":{"selector":{"b":"b"}}}'}}
      spec: {selector: {b: b}}
  - - APPLY /api/v1/~/services/applied?fieldManager=kubectl&dryRun=All
    - {apiVersion: v1, kind: Service, metadata: {name: applied}, spec: {selector: {b: b}}}
scale:
  - [POST /apis/apps/v1/~/deployments, {metadata: {name: scaled}, spec: &scaled {replicas: 2, selector: {matchLabels: {a: b}}, template: &scaled-pods {metadata: {labels: {a: b}}, spec: {containers: *containers}}}}]
  - [POST /apis/apps/v1/~/replicasets, {metadata: {name: scaled}, spec: *scaled}]
  - [POST /apis/apps/v1/~/statefulsets, {metadata: {name: scaled}, spec: *scaled}]
  - [POST /api/v1/~/replicationcontrollers, {metadata: {name: scaled}, spec: {template: *scaled-pods}}]
  - - POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions
    - metadata: {name: as.scaled.example}
      spec:
        group: scaled.example
        scope: Cluster
        names: {plural: as, kind: A}
        versions:
          - <<: *version
            subresources: {status: {}, scale: {specReplicasPath: .spec.size, statusReplicasPath: .status.size, labelSelectorPath: .status.selector}}
            schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
  - [WAIT /apis/scaled.example/v1/as, '']
  - - POST /apis/scaled.example/v1/as
    - {apiVersion: scaled.example/v1, kind: A, metadata: {name: scaled}, spec: {size: 2}}
    - {apiVersion: scaled.example/v1, kind: A, metadata: {name: unsized}}
  - - PUT /apis/apps/v1/~/deployments/scaled/scale?dryRun=All
    - &more {metadata: {name: scaled}, spec: {replicas: 3}, status: {replicas: 9}}
    - &none {metadata: {name: scaled}}
    - &negative {metadata: {name: scaled}, spec: {replicas: -1}}
    - &stale {metadata: {name: scaled, resourceVersion: "1"}, spec: {replicas: 3}}
    - {metadata: {name: scaled, labels: {"a b": c}}, spec: {replicas: -1}}
    - {metadata: {name: scaled, generateName: A_, generation: -1}}
    - {metadata: {name: other}}
  - [PUT /apis/apps/v1/~/replicasets/scaled/scale?dryRun=All, *more, *none, *negative, *stale]
  - [PUT /apis/apps/v1/~/statefulsets/scaled/scale?dryRun=All, *more, *none, *negative, *stale]
  - [PUT /api/v1/~/replicationcontrollers/scaled/scale?dryRun=All, *more, *none, *negative, *stale]
  - [PUT /apis/scaled.example/v1/as/scaled/scale?dryRun=All, *more, *none, *negative, *stale]
  - [PUT /apis/scaled.example/v1/as/unsized/scale?dryRun=All, {metadata: {name: unsized}}]
  - [MERGE /apis/apps/v1/~/deployments/absent/scale?dryRun=All, {spec: {replicas: 1}}]
  - [MERGE /apis/apps/v1/~/statefulsets/scaled/scale?dryRun=All, {metadata: {uid: a}}, {spec: {replicas: null}}, '[']
  - [MERGE /apis/scaled.example/v1/as/unsized/scale?dryRun=All, {spec: {replicas: 0}}, {spec: {replicas: 2}}, {metadata: {labels: {a: b}}}]
  - [GET /apis/scaled.example/v1/as/unsized/scale?dryRun=All, '']
  - [GET /apis/scaled.example/v1/as/scaled/scale?dryRun=All, '']
  - [TABLE-GET /apis/apps/v1/~/replicasets/scaled/scale?dryRun=All, '']
root-errors:
  - - POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions
    - metadata: {name: as.root.example}
      spec:
        group: root.example
        scope: Cluster
        names: {plural: as, kind: A}
        versions:
          - <<: *version
            subresources: {status: {}}
            schema: {openAPIV3Schema: {type: object, properties: {status: {
              type: object, minProperties: 1, not: {required: [b]}, properties: {a: {type: integer, not: {minimum: 5}}, b: {type: string}}}}}}
          - {name: v2, served: true, storage: false, schema: {openAPIV3Schema: {type: object, minProperties: 4}}}
  - [WAIT /apis/root.example/v1/as, '']
  - [POST /apis/root.example/v1/as, {apiVersion: root.example/v1, kind: A, metadata: {name: a}}]
  - [POST /apis/root.example/v2/as?dryRun=All, {apiVersion: root.example/v2, kind: A, metadata: {name: b}}]
  - [MERGE /apis/root.example/v1/as/a/status?dryRun=All, {status: {}}, {status: {b: b}}, {status: {a: 6}}, {status: {a: a}}]
control-characters:
  - - POST /api/v1/~/podtemplates?dryRun=All
    - {metadata: {name: a}, template: {spec: {containers: [{name: a, image: a}], affinity: {nodeAffinity: {preferredDuringSchedulingIgnoredDuringExecution: [
        {weight: 1, preference: {matchExpressions: [{key: a, operator: In, values: ["a\tb", "a\nc", "a\u009Bd", "a e"]}]}}]}}}}}
  - - POST /api/v1/~/events
    - {metadata: {name: separated}, involvedObject: {namespace: default}, reason: "a\0type=Forged", type: "b\0reason=Forged"}
  - ['GET /api/v1/~/events?dryRun=All&fieldSelector=type%3DForged', '']
  - ['GET /api/v1/~/events?dryRun=All&fieldSelector=reason%3DForged', '']
  - ['GET /api/v1/~/events?dryRun=All&fieldSelector=reason%3Da', '']
  - ['GET /api/v1/~/events?dryRun=All&fieldSelector=reason%3Da%00type%5C%3DForged', '']
# Directed cases of deviations.yaml.
upstream-bugs:
  - - STORE /registry/services/specs/default/bugs
    - {apiVersion: v1, kind: Service, metadata: {name: bugs, namespace: default, uid: bugs, creationTimestamp: "2018-01-01T00:00:00Z"},
       spec: {clusterIP: 10.96.0.78, ports: [{port: 80}], externalTrafficPolicy: Cluster}}
  - [MERGE /api/v1/~/services/bugs?dryRun=All, {metadata: {labels: {a: b}}}]
  - - POST /apis/storage.k8s.io/v1/volumeattachments
    - {metadata: {name: bugs}, spec: {attacher: a, nodeName: a, source: {persistentVolumeName: a}}}
  - - MERGE /apis/storage.k8s.io/v1/volumeattachments/bugs/status?dryRun=All
    - {status: {attachError: {message: "xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx
        xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx
        xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx
        xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx
        xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx
        xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx
        xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx
        xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx
        xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx
        xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx"}}}
  - - POST /api/v1/~/configmaps
    - {metadata: {name: bugs}}
  - - STRATEGIC /api/v1/~/configmaps/bugs?dryRun=All
    - {metadata: {$setElementOrder/finalizers: [example.com/a], finalizers: []}}
  - - POST /api/v1/~/pods
    - {metadata: {name: bugs}, spec: {automountServiceAccountToken: false, containers: [{name: a, image: a}]}}
  - - POST /api/v1/~/pods/bugs/binding?dryRun=All
    - {metadata: {name: bugs}, target: {kind: Pod}}
  - - POST /api/v1/~/pods?dryRun=All
    - {metadata: {name: qos}, spec: {resources: {}, containers: [{name: a, image: a, resources: {requests: {cpu: 1}}}]}}
  - - POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions?dryRun=All
    - {metadata: {name: as.b.example}, spec: {group: b.example, scope: Cluster, names: {plural: as, kind: A},
       versions: [{name: v1, served: true, storage: true, selectableFields: [{jsonPath: .a}], schema: {}}]}}
    - {metadata: {name: as.b.example}, spec: {group: b.example, scope: Cluster, names: {plural: as, kind: A},
       versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, properties: {a: {type: object, default: [1], format: date}}}}}]}}
    - {metadata: {name: as.b.example}, spec: {group: b.example, scope: Cluster, names: {plural: as, kind: A},
       versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, properties: {
         a: {x-kubernetes-preserve-unknown-fields: true, default: {}, format: colour}}}}}]}}
