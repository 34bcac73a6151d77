# Objects that exist before the controllers start.

- path: /apis/apiextensions.k8s.io/v1/customresourcedefinitions
  object:
    metadata: {name: widgets.example.com}
    spec:
      group: example.com
      scope: Namespaced
      names: {kind: Widget, plural: widgets}
      versions:
        - name: v1
          served: true
          storage: true
          schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
          subresources:
            scale: {specReplicasPath: .spec.replicas, statusReplicasPath: .status.replicas, labelSelectorPath: .status.selector}

# The test serves the three metrics APIs on loopback.
- path: /api/v1/namespaces/default/services
  object: {metadata: {name: metrics}, spec: {type: ExternalName, externalName: 127.0.0.1}}
- path: /apis/apiregistration.k8s.io/v1/apiservices
  object:
    metadata: {name: v1beta1.metrics.k8s.io}
    spec:
      {group: metrics.k8s.io, version: v1beta1, groupPriorityMinimum: 100, versionPriority: 100,
       insecureSkipTLSVerify: true, service: {namespace: default, name: metrics, port: METRICS_PORT}}
- path: /apis/apiregistration.k8s.io/v1/apiservices
  object:
    metadata: {name: v1beta2.custom.metrics.k8s.io}
    spec:
      {group: custom.metrics.k8s.io, version: v1beta2, groupPriorityMinimum: 100, versionPriority: 100,
       insecureSkipTLSVerify: true, service: {namespace: default, name: metrics, port: METRICS_PORT}}
- path: /apis/apiregistration.k8s.io/v1/apiservices
  object:
    metadata: {name: v1beta1.external.metrics.k8s.io}
    spec:
      {group: external.metrics.k8s.io, version: v1beta1, groupPriorityMinimum: 100, versionPriority: 100,
       insecureSkipTLSVerify: true, service: {namespace: default, name: metrics, port: METRICS_PORT}}

# Runs the pods of all cases that are not about placement.
- path: /api/v1/nodes
  object:
    metadata: {name: shared, labels: {topology.kubernetes.io/zone: a}}
    spec: {taints: [{key: case, value: none, effect: NoSchedule}]}
    status:
      allocatable: {cpu: "10000", memory: 10Ti, pods: "10000"}
      conditions: [{type: Ready, status: "True"}]

- path: /apis/scheduling.k8s.io/v1/priorityclasses
  object: {metadata: {name: low}, value: -10}
- path: /apis/scheduling.k8s.io/v1/priorityclasses
  object: {metadata: {name: medium}, value: 100}
- path: /apis/scheduling.k8s.io/v1/priorityclasses
  object: {metadata: {name: high}, value: 1000}
- path: /apis/scheduling.k8s.io/v1/priorityclasses
  object: {metadata: {name: high-waiting}, value: 1000, preemptionPolicy: Never}
