# Objects with a past: several managers and tools, changes of schema and storage version, and new dependencies.
suites:
  - name: histories of tools
    depth: 9
    case: |
      %{firstDeployment}
      %{deploymentStep}
      %{deploymentStep}
      %{deploymentStep}
      %{deploymentStep}
      %{deploymentStep}
      %{deploymentStep}
      %{deploymentStep}
      GET %{deployments}/tools-$case

  # Each definition serves a new version, which shows when it is in force.
  - name: histories of schemas
    depth: 9
    case: |
      %{defineThings} "v7"}]}}
      WAIT /apis/h$case.example.com/v7/things
      APPLY /apis/h$case.example.com/v1/things/t?%{applier} {%{thingV1}, "spec": {"size": 1, "count": 1, %{thingFields}}}
      %{thingStep}
      %{thingStep}
      %{defineThings} "v8"}]}}
      WAIT /apis/h$case.example.com/v8/things
      %{thingStep}
      %{thingStep}
      %{thingStep}
      %{defineThings} "v9"}]}}
      WAIT /apis/h$case.example.com/v9/things
      %{thingStep}
      %{thingStep}
      GET /apis/h$case.example.com/v2/things/t
      PREPARE DELETE %{thingsDefinition}

  # Upstream reads these dependencies from the store if its cache lacks them.
  - name: histories of dependencies
    depth: 9
    case: |
      POST /api/v1/namespaces {"metadata": {"name": "new-$case"}}
      POST /api/v1/namespaces/new-$case/%{dependent}
      POST /apis/node.k8s.io/v1/runtimeclasses {"metadata": {"name": "new-$case"}, "handler": "h", "overhead": {"podFixed": {"cpu": "1"}}}
      POST /api/v1/namespaces/new-$case/pods {"metadata": {"name": "p"}, "spec": {"runtimeClassName": "new-$case", "containers": [{"name": "c", "image": "i"}]}}
      POST /api/v1/namespaces/new-$case/pods/p/binding {"metadata": {"name": "p"}, "target": {"name": "n"}}
      GET /api/v1/namespaces/new-$case/pods/p

rules:
  applier: |
    fieldManager=one
    fieldManager=two
    fieldManager=kubectl
    fieldManager=one&force=true
    fieldManager=two&force=true
  updater: |
    fieldManager=one
    fieldManager=editor
  digit: |
    1
    2
    3
  key: |
    a
    b
    c
  pair: |
    "%{key}": "%{digit}"
  # Always a new count: after a scale write that changes nothing, upstream forgets the updater that owned the count.
  scale: |
    {"apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": {"name": "tools-$case"}, "spec": {"replicas": 1$step}}

  deployments: |
    /apis/apps/v1/namespaces/default/deployments
  deploymentHead: |
    "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "tools-$case"}
    "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "tools-$case", "labels": {%{pair}, %{pair}}}
    "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "tools-$case", "finalizers": ["example.com/%{key}"]}
  deployment: |
    {%{deploymentHead}, "spec": {%{deploymentField}, %{deploymentField}, "selector": {"matchLabels": {"app": "a"}}, "template": {"metadata": {"labels": {"app": "a"}}, "spec": {"containers": [{"name": "c", "image": "i", %{containerField}, %{containerField}}]}}}}
  deploymentField: |
    "replicas": %{digit}
    "minReadySeconds": %{digit}
    "revisionHistoryLimit": %{digit}
  containerField: |
    "image": "i%{digit}"
    "args": ["%{key}"]
    "env": [{"name": "%{key}", "value": "%{digit}"}, {"name": "z"}]
    "ports": [{"containerPort": %{digit}}]
    "resources": {"limits": {"cpu": "%{digit}"}}
  firstDeployment: |
    APPLY %{deployments}/tools-$case?%{applier} %{deployment}
    POST %{deployments}?%{updater} %{deployment}
  deploymentStep: |
    APPLY %{deployments}/tools-$case?%{applier} %{deployment}
    APPLY %{deployments}/tools-$case?%{applier} %{deployment}
    APPLY %{deployments}/tools-$case?fieldManager=kubectl %{deployment}
    APPLY %{deployments}/tools-$case?%{applier} {%{deploymentHead}, "spec": {%{deploymentField}}}
    CLIENT-APPLY %{deployments}/tools-$case %{deployment}
    PUT %{deployments}/tools-$case?%{updater} %{deployment}
    PATCH %{deployments}/tools-$case?%{updater} {"spec": {%{deploymentField}}, "metadata": {"labels": {"%{key}": null}}}
    PATCH %{deployments}/tools-$case {"metadata": {"managedFields": [{}]}}
    PUT %{deployments}/tools-$case/scale?%{updater} %{scale}
    APPLY %{deployments}/tools-$case/scale?%{applier} %{scale}
    PATCH %{deployments}/tools-$case/status?%{updater} {"status": {"replicas": %{digit}}}
    APPLY %{deployments}/tools-$case/status?%{applier} {"apiVersion": "apps/v1", "kind": "Deployment", "status": {"replicas": %{digit}, "conditions": [{"type": "%{key}", "status": "True"}]}}

  thingsDefinition: |
    /apis/apiextensions.k8s.io/v1/customresourcedefinitions/things.h$case.example.com
  defineThings: |
    PREPARE APPLY %{thingsDefinition}?fieldManager=one {"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": "things.h$case.example.com"}, "spec": {"group": "h$case.example.com", "scope": "Cluster", "names": {"plural": "things", "kind": "Thing"}, "versions": [{"name": "v1", %{thingVersions}}, {"served": true, "storage": false, "schema": {"openAPIV3Schema": {"type": "object"}}, "name":
  thingVersions: |
    "storage": true, %{granularThing}}, {"name": "v2", "storage": false, %{granularThing}
    "storage": false, %{granularThing}}, {"name": "v2", "storage": true, %{granularThing}
    "storage": true, %{atomicThing}}, {"name": "v2", "storage": false, %{atomicThing}
    "storage": false, %{atomicThing}}, {"name": "v2", "storage": true, %{atomicThing}
    "storage": true, %{narrowThing}}, {"name": "v2", "storage": false, %{narrowThing}
    "storage": false, %{narrowThing}}, {"name": "v2", "storage": true, %{narrowThing}
  thingSchema: |
    "served": true, "subresources": {"status": {}, "scale": {"specReplicasPath": ".spec.size", "statusReplicasPath": ".status.size"}}, "schema": {"openAPIV3Schema": {"type": "object", "properties": {"status": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}, "spec": {"type": "object", "properties": {"size": {"type": "integer"}, "count": {"type": "integer"}
  granularThing: |
    %{thingSchema}, "text": {"type": "string"}, "map": {%{thingMap}}, "list": {%{thingList}, "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"]}}}}}}
  atomicThing: |
    %{thingSchema}, "text": {"type": "string", "default": "d"}, "map": {%{thingMap}, "x-kubernetes-map-type": "atomic"}, "list": {%{thingList}}}}}}}
  narrowThing: |
    %{thingSchema}, "map": {%{thingMap}}, "list": {%{thingList}}}}}}}
  thingMap: |
    "type": "object", "additionalProperties": {"type": "string"}
  thingList: |
    "type": "array", "items": {"type": "object", "required": ["k"], "properties": {"k": {"type": "string"}, "v": {"type": "integer"}}}
  thingV1: |
    "apiVersion": "h$case.example.com/v1", "kind": "Thing", "metadata": {"name": "t"}
  thingV2: |
    "apiVersion": "h$case.example.com/v2", "kind": "Thing", "metadata": {"name": "t"}
  thingFields: |
    %{thingField}, %{thingField}
  thingField: |
    "size": %{digit}
    "text": "%{key}"
    "map": {%{pair}, %{pair}}
    "list": [{"k": "%{key}", "v": %{digit}}]
  thingStep: |
    APPLY /apis/h$case.example.com/v1/things/t?%{applier} {%{thingV1}, "spec": {"count": 1, %{thingFields}}}
    APPLY /apis/h$case.example.com/v1/things/t?%{applier} {%{thingV1}, "spec": {"count": 1, %{thingFields}}}
    APPLY /apis/h$case.example.com/v2/things/t?%{applier} {%{thingV2}, "spec": {"count": 1, %{thingFields}}}
    CLIENT-APPLY /apis/h$case.example.com/v1/things/t {%{thingV1}, "spec": {%{thingFields}}}
    PATCH /apis/h$case.example.com/%{thingVersion}/things/t?%{updater} {"spec": {%{thingField}}}
    PATCH /apis/h$case.example.com/v2/things/t/scale?%{updater} {"spec": {"replicas": 1$step}}
    APPLY /apis/h$case.example.com/v1/things/t/status?%{applier} {%{thingV1}, "status": {%{pair}}}
  thingVersion: |
    v1
    v2

  dependent: |
    configmaps {"metadata": {"name": "m"}}
    serviceaccounts {"metadata": {"name": "s"}}
    secrets {"metadata": {"name": "s"}}
