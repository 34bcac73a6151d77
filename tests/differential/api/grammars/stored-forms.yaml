# Objects as older releases stored them. STORE writes one to each server's store, past the server.
suites:
  - name: stored forms of built-in kinds
    depth: 9
    case: |
      STORE /registry/%{prefix}/old-$case {"kind": "%{kind}", "apiVersion": "%{oldVersion}", "metadata": {%{identity}%{namespace}%{oldMetadata}}, %{oldFields}}
      GET %{object}
      GET %{collection}?fieldSelector=metadata.name=old-$case
      %{step}
      %{step}
      %{step}
      GET %{object}
      DELETE %{object}
    # `fields` are valid today. `oldFields` are the same unless a subject has its own.
    subjects:
      - kind: ConfigMap
        prefix: configmaps/default
        collection: /api/v1/namespaces/default/configmaps
        fields: '"data": {"a": "b"}'
      - kind: Secret
        prefix: secrets/default
        collection: /api/v1/namespaces/default/secrets
        fields: '"data": {"a": "Yg=="}'
      - kind: Pod
        prefix: pods/default
        collection: /api/v1/namespaces/default/pods
        fields: '"spec": {%{podSpec}}'
        oldFields: |
          "spec": {%{oldPodSpec}}, "status": {"phase": "Pending"}
          "spec": {%{oldPodSpec}}, "status": {"phase": "Running", "podIP": "10.1.0.1", "hostIP": "10.2.0.1", "qosClass": "BestEffort"}
      - kind: PodTemplate
        prefix: podtemplates/default
        collection: /api/v1/namespaces/default/podtemplates
        fields: '%{template}'
        oldFields: '%{oldTemplate}'
      - kind: ReplicationController
        prefix: controllers/default
        collection: /api/v1/namespaces/default/replicationcontrollers
        fields: '"spec": {%{template}}'
      - kind: Service
        prefix: services/specs/default
        collection: /api/v1/namespaces/default/services
        step: '%{patch}'
        oldFields: |
          "spec": {"clusterIP": "None", "ports": [{"port": 80}], "selector": {"a": "b"}}
          "spec": {"clusterIP": "None", "ports": [{"port": 80}]}
          "spec": {"clusterIP": "10.96.0.77", "ports": [{"port": 80}], "topologyKeys": ["*"], "ipFamily": "IPv4"}
          "spec": {"clusterIP": "10.96.0.77", "ports": [{"port": 80}], "sessionAffinity": "ClientIP", "externalTrafficPolicy": "Cluster"}
          "spec": {"clusterIP": "10.96.0.77", "type": "LoadBalancer", "ports": [{"port": 80, "nodePort": 30077}]}, "status": {"loadBalancer": {"ingress": [{"ip": "10.3.0.1"}]}}
          "spec": {"type": "ExternalName", "externalName": "a.example.com", "internalTrafficPolicy": "Cluster"}
      - kind: Endpoints
        prefix: services/endpoints/default
        collection: /api/v1/namespaces/default/endpoints
        fields: '"subsets": [{"addresses": [{"ip": "10.1.0.1"}], "ports": [{"port": 80}]}]'
        oldFields: |
          %{fields}
          "subsets": [{"addresses": [{"ip": "10.1.0.01"}], "ports": [{"port": 80}]}]
      - kind: Node
        prefix: minions
        namespace: ''
        collection: /api/v1/nodes
        fields: '"spec": {"podCIDR": "10.1.0.0/24"}'
        oldFields: '"spec": {"podCIDR": "10.1.0.0/24"}, "status": {"capacity": {"cpu": "2"}, "phase": "Running"}'
      - kind: Namespace
        prefix: namespaces
        namespace: ''
        collection: /api/v1/namespaces
        fields: '"spec": {"finalizers": ["kubernetes"]}'
      - kind: PersistentVolume
        prefix: persistentvolumes
        namespace: ''
        collection: /api/v1/persistentvolumes
        fields: '"spec": {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "hostPath": {"path": "/a"}}'
        oldFields: |
          %{fields}, "status": {"phase": "Available"}
          "spec": {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1024Mi"}, "rbd": {"monitors": ["m"], "image": "i"}}
      - kind: PersistentVolumeClaim
        prefix: persistentvolumeclaims/default
        collection: /api/v1/namespaces/default/persistentvolumeclaims
        fields: '"spec": {%{claim}}'
        oldFields: |
          %{fields}, "status": {"phase": "Pending", "resizeStatus": ""}
      - kind: PersistentVolumeClaim
        prefix: persistentvolumeclaims/default
        collection: /api/v1/namespaces/default/persistentvolumeclaims
        step: '%{patch}'
        oldFields: |
          "spec": {%{claim}, "dataSource": {"kind": "PersistentVolumeClaim", "name": "a"}}
      - kind: LimitRange
        prefix: limitranges/kube-public
        namespace: ', "namespace": "kube-public"'
        collection: /api/v1/namespaces/kube-public/limitranges
        fields: '"spec": {"limits": [{"type": "Container", "max": {"cpu": "1"}}]}'
      - kind: Deployment
        version: apps/v1
        oldVersion: "apps/v1\napps/v1beta1\napps/v1beta2\nextensions/v1beta1"
        prefix: deployments/default
        collection: /apis/apps/v1/namespaces/default/deployments
        fields: '"spec": {%{selector}, %{template}}'
        oldFields: '"spec": {%{selector}, %{oldTemplate}}'
      - kind: DaemonSet
        version: apps/v1
        oldVersion: "apps/v1\napps/v1beta2\nextensions/v1beta1"
        prefix: daemonsets/default
        collection: /apis/apps/v1/namespaces/default/daemonsets
        fields: '"spec": {%{selector}, %{template}}'
        oldFields: |
          "spec": {%{selector}, %{oldTemplate}}
          "spec": {%{selector}, %{oldTemplate}, "templateGeneration": 3, "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": 1}}}
      - kind: StatefulSet
        version: apps/v1
        oldVersion: "apps/v1\napps/v1beta1\napps/v1beta2"
        prefix: statefulsets/default
        collection: /apis/apps/v1/namespaces/default/statefulsets
        fields: '"spec": {%{selector}, %{template}, %{claims}}'
        oldFields: '"spec": {%{selector}, %{oldTemplate}, %{claims}}, "status": {"replicas": 1}'
      - kind: Job
        version: batch/v1
        prefix: jobs/default
        collection: /apis/batch/v1/namespaces/default/jobs
        fields: '"spec": {"selector": {"matchLabels": {"controller-uid": "uid-$case"}}, "template": {"metadata": {"labels": {"controller-uid": "uid-$case", "job-name": "old-$case"}}, %{jobPod}}}'
      - kind: CronJob
        version: batch/v1
        oldVersion: "batch/v1\nbatch/v1beta1"
        prefix: cronjobs/default
        collection: /apis/batch/v1/namespaces/default/cronjobs
        fields: '"spec": {"schedule": "0 * * * *", "jobTemplate": {"spec": {"template": {%{jobPod}}}}}'
      - kind: HorizontalPodAutoscaler
        version: autoscaling/v2
        oldVersion: autoscaling/v1
        prefix: horizontalpodautoscalers/default
        collection: /apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers
        fields: '"spec": {%{scaled}}'
        oldFields: |
          %{fields}
          "spec": {%{scaled}, "targetCPUUtilizationPercentage": 50}, "status": {"currentReplicas": 1, "desiredReplicas": 1, "currentCPUUtilizationPercentage": 5}
      - kind: Ingress
        version: networking.k8s.io/v1
        oldVersion: "networking.k8s.io/v1beta1\nextensions/v1beta1"
        prefix: ingress/default
        collection: /apis/networking.k8s.io/v1/namespaces/default/ingresses
        fields: '"spec": {"defaultBackend": {"service": {"name": "a", "port": {"number": 80}}}}'
        oldFields: |
          "spec": {"backend": {"serviceName": "a", "servicePort": 80}}
          "spec": {"rules": [{"http": {"paths": [{"backend": {"serviceName": "a", "servicePort": "http"}}]}}]}
      - kind: NetworkPolicy
        version: networking.k8s.io/v1
        prefix: networkpolicies/default
        collection: /apis/networking.k8s.io/v1/namespaces/default/networkpolicies
        fields: '"spec": {"podSelector": {}, "ingress": [{"ports": [{"port": 80}]}]}'
        oldFields: '%{fields}, "status": {}'
      - kind: PodDisruptionBudget
        version: policy/v1
        oldVersion: "policy/v1\npolicy/v1beta1"
        prefix: poddisruptionbudgets/default
        collection: /apis/policy/v1/namespaces/default/poddisruptionbudgets
        fields: '"spec": {"minAvailable": 1, %{selector}}'
        oldFields: |
          %{fields}
          "spec": {"minAvailable": 1, "selector": {}}
      - kind: EndpointSlice
        version: discovery.k8s.io/v1
        oldVersion: discovery.k8s.io/v1beta1
        prefix: endpointslices/default
        collection: /apis/discovery.k8s.io/v1/namespaces/default/endpointslices
        fields: '"addressType": "IPv4", "endpoints": [{"addresses": ["10.1.0.1"]}], "ports": [{"port": 80}]'
        oldFields: '"addressType": "IPv4", "endpoints": [{"addresses": ["10.1.0.1"], "topology": {"kubernetes.io/hostname": "n", "topology.kubernetes.io/zone": "z"}}], "ports": [{"port": 80}]'
      - kind: RoleBinding
        version: rbac.authorization.k8s.io/v1
        oldVersion: "rbac.authorization.k8s.io/v1\nrbac.authorization.k8s.io/v1beta1"
        prefix: rolebindings/default
        collection: /apis/rbac.authorization.k8s.io/v1/namespaces/default/rolebindings
        fields: '"roleRef": {"kind": "Role", "name": "r"}, "subjects": [{"kind": "User", "name": "u"}]'
      - kind: StorageClass
        version: storage.k8s.io/v1
        oldVersion: "storage.k8s.io/v1\nstorage.k8s.io/v1beta1"
        prefix: storageclasses
        namespace: ''
        collection: /apis/storage.k8s.io/v1/storageclasses
        fields: '"provisioner": "example.com/a"'
      - kind: CSIDriver
        version: storage.k8s.io/v1
        oldVersion: "storage.k8s.io/v1\nstorage.k8s.io/v1beta1"
        prefix: csidrivers
        namespace: ''
        collection: /apis/storage.k8s.io/v1/csidrivers
        fields: '"spec": {"attachRequired": false}'
      - kind: PriorityClass
        version: scheduling.k8s.io/v1
        oldVersion: "scheduling.k8s.io/v1\nscheduling.k8s.io/v1beta1"
        prefix: priorityclasses
        namespace: ''
        collection: /apis/scheduling.k8s.io/v1/priorityclasses
        fields: '"value": 7'
      - kind: ValidatingWebhookConfiguration
        version: admissionregistration.k8s.io/v1
        oldVersion: admissionregistration.k8s.io/v1beta1
        prefix: validatingwebhookconfigurations
        namespace: ''
        collection: /apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations
        fields: '"webhooks": [{%{webhook}, "sideEffects": "None", "admissionReviewVersions": ["v1"]}]'
        oldFields: '"webhooks": [{%{webhook}}]'

  # v1 has lost `text` and gained a default, v2 is stored now, and v0 is no longer served.
  - name: stored forms of custom resources
    depth: 9
    setup: |
      PREPARE POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions {"metadata": {"name": "relics.stored.example.com"}, "spec": {"group": "stored.example.com", "scope": "Cluster", "names": {"plural": "relics", "kind": "Relic"}, "versions": [{"name": "v0", "served": false, "storage": false, %{relicSchema}}, {"name": "v1", "served": true, "storage": false, %{relicSchema}}, {"name": "v2", "served": true, "storage": true, %{relicSchema}}]}}
      WAIT /apis/stored.example.com/v1/relics
      WAIT /apis/stored.example.com/v2/relics
    case: |
      STORE /registry/stored.example.com/relics/old-$case {"apiVersion": "%{oldVersion}", "kind": "Relic", "metadata": {%{identity}%{oldMetadata}}, %{oldRelic}}
      GET %{object}
      GET %{collection}?fieldSelector=metadata.name=old-$case
      %{step}
      %{step}
      PATCH %{object}/status {"status": {"size": 2}}
      %{step}
      DELETE %{object}
    teardown: |
      DELETE /apis/apiextensions.k8s.io/v1/customresourcedefinitions/relics.stored.example.com
    subjects:
      - kind: Relic
        version: stored.example.com/v1
        oldVersion: "stored.example.com/v0\nstored.example.com/v1\nstored.example.com/v2"
        collection: /apis/stored.example.com/v1/relics
        fields: '"spec": {"size": 2}'
      - kind: Relic
        version: stored.example.com/v2
        oldVersion: "stored.example.com/v0\nstored.example.com/v1\nstored.example.com/v2"
        collection: /apis/stored.example.com/v2/relics
        fields: '"spec": {"size": 2}'

rules:
  version: v1
  oldVersion: '%{version}'
  oldFields: '%{fields}'
  namespace: ', "namespace": "default"'
  object: '%{collection}/old-$case'
  identity: '"name": "old-$case", "uid": "uid-$case", "creationTimestamp": "2018-01-01T00:00:00Z", "labels": {"a": "1"}'
  oldMetadata: |
    , "generation": 1
    , "generation": 1, "selfLink": "/old", "clusterName": "c", "initializers": {"pending": []}
    , "generation": 1, "annotations": {"kubectl.kubernetes.io/last-applied-configuration": %{"lastApplied"}}
    , "generation": 1, "managedFields": [{%{owner}, "apiVersion": "%{oldVersion}", %{ownedLabel}}]
    , "generation": 1, "managedFields": [{%{owner}, "apiVersion": "%{version}", %{ownedLabel}}]
    , "generation": 1, "managedFields": [{%{owner}, "apiVersion": "%{version}", "fieldsType": "FieldsV1", "fieldsV1": {"f:metadata": {"f:clusterName": {}, "f:labels": {"f:a": {}}}, "f:spec": {"f:removed": {}}}}]
  lastApplied: '{"apiVersion": "%{oldVersion}", "kind": "%{kind}", "metadata": {"name": "old-$case", "labels": {"a": "1"}}}'
  owner: |
    "manager": "one", "operation": "Apply"
    "manager": "old", "operation": "Update", "time": "2019-01-01T00:00:00Z"
  ownedLabel: '"fieldsType": "FieldsV1", "fieldsV1": {"f:metadata": {"f:labels": {"f:a": {}}}}'

  head: |
    "apiVersion": "%{version}", "kind": "%{kind}", "metadata": {"name": "old-$case", "labels": {"a": "2"}}
    "apiVersion": "%{version}", "kind": "%{kind}", "metadata": {"name": "old-$case", "labels": {"b": "1"}}
  applier: |
    fieldManager=one
    fieldManager=kubectl
    fieldManager=two&force=true
  # The only steps for objects that upstream completes just in its responses: its first apply finds fewer fields to own.
  patch: |
    PATCH %{object} {}
    PATCH %{object} {"metadata": {"labels": {"a": "3"}}}
  step: |
    %{patch}
    %{patch}
    APPLY %{object}?%{applier} {%{head}}
    APPLY %{object}?%{applier} {%{head}, %{fields}}
    CLIENT-APPLY %{object} {%{head}, %{fields}}
    PUT %{object} {%{head}, %{fields}}

  podSpec: '"containers": [{"name": "c", "image": "i", "ports": [{"containerPort": 80}]}]'
  oldPodSpec: |
    %{podSpec}
    %{podSpec}, "serviceAccount": "default"
    %{podSpec}, "hostNetwork": true
    %{podSpec}, "volumes": [{"name": "v", "gitRepo": {"repository": "r"}}, {"name": "w", "secret": {"secretName": "s"}}]
  template: '"template": {"metadata": {"labels": {"app": "a"}}, "spec": {%{podSpec}}}'
  oldTemplate: '"template": {"metadata": {"creationTimestamp": null, "labels": {"app": "a"}}, "spec": {%{oldPodSpec}}}'
  jobPod: '"spec": {%{podSpec}, "restartPolicy": "Never"}'
  selector: '"selector": {"matchLabels": {"app": "a"}}'
  claim: '"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}'
  claims: '"serviceName": "s", "volumeClaimTemplates": [{"metadata": {"name": "d"}, "spec": {%{claim}}}]'
  scaled: '"scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "a"}, "maxReplicas": 3'
  # Without rules it is never called.
  webhook: '"name": "a.example.com", "clientConfig": {"service": {"namespace": "default", "name": "a"}}'
  relicSchema: '"subresources": {"status": {}}, "schema": {"openAPIV3Schema": {"type": "object", "properties": {"status": {"type": "object", "properties": {"size": {"type": "integer"}}}, "spec": {"type": "object", "properties": {"size": {"type": "integer", "maximum": 5}, "mode": {"type": "string", "default": "d"}}}}}}'
  oldRelic: |
    "spec": {"size": 1}
    "spec": {"size": 1, "text": "a"}, "status": {"size": 1, "text": "a"}, "extra": 1
    "spec": {"size": 9, "mode": null}
