# An ordinary object of each kind that a namespace's administrator may write. NAME stands for the object's own name.
# The samples have many optional parts, because only a part that is present gets extreme values.
- apiVersion: v1
  kind: Pod
  metadata: {labels: &labels {app: NAME}}
  spec:
    terminationGracePeriodSeconds: 1
    securityContext: {supplementalGroups: [1]}
    tolerations: [{key: example.com/a, operator: Exists, effect: NoExecute}]
    topologySpreadConstraints:
    - {maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: DoNotSchedule, labelSelector: &selector {matchLabels: *labels}}
    affinity:
      nodeAffinity:
        preferredDuringSchedulingIgnoredDuringExecution:
        - {weight: 1, preference: {matchExpressions: [{key: a, operator: Gt, values: ["1"]}]}}
      podAntiAffinity:
        preferredDuringSchedulingIgnoredDuringExecution:
        - {weight: 1, podAffinityTerm: {topologyKey: kubernetes.io/hostname, labelSelector: *selector}}
    volumes:
    - {name: disk, emptyDir: {}}
    - {name: memory, emptyDir: {medium: Memory}}
    - name: projected
      projected:
        sources:
        - serviceAccountToken: {path: token}
        - downwardAPI: {items: [{path: cpu, resourceFieldRef: {containerName: c, resource: limits.cpu}}]}
    containers:
    - name: c
      image: keelson.local/web:1
      args: []
      ports: [{containerPort: 80}]
      env: [{name: A, valueFrom: {resourceFieldRef: {resource: limits.memory}}}, {name: B, value: $(A)$(B)}]
      resources: {requests: {cpu: 1m, memory: 1Mi, ephemeral-storage: 1Mi}, limits: {cpu: "1", memory: 64Mi, ephemeral-storage: 64Mi}}
      securityContext: {}
      volumeMounts: [{name: disk, mountPath: /disk}, {name: memory, mountPath: /memory}, {name: projected, mountPath: /projected}]
      startupProbe: {tcpSocket: {port: 80}, periodSeconds: 1}
      livenessProbe: {httpGet: {port: 80}, periodSeconds: 1}
      readinessProbe: {exec: {command: ["true"]}, periodSeconds: 1}
      lifecycle: {preStop: {sleep: {seconds: 0}}}
# Each reference to the Secret stands for 100 kB.
- apiVersion: v1
  kind: Pod
  metadata: {labels: *labels}
  spec:
    terminationGracePeriodSeconds: 1
    volumes: [{name: large, secret: {secretName: large, items: [{key: a, path: a}]}}]
    containers:
    - name: c
      image: keelson.local/web:1
      env: [{name: A, valueFrom: {secretKeyRef: {name: large, key: a}}}]
      volumeMounts: [{name: large, mountPath: /large}]
- apiVersion: apps/v1
  kind: Deployment
  spec:
    selector: *selector
    # It limits minReadySeconds.
    progressDeadlineSeconds: 6000
    strategy: {rollingUpdate: {maxSurge: 1, maxUnavailable: 1}}
    # No scheduler takes these pods. The Pod above is for the node.
    template: &template
      metadata: {labels: *labels}
      spec: {schedulerName: none, containers: [{name: c, image: i, resources: {requests: {cpu: 1m}}}]}
- {apiVersion: apps/v1, kind: ReplicaSet, spec: {selector: *selector, template: *template}}
- {apiVersion: v1, kind: ReplicationController, spec: {template: *template}}
- apiVersion: apps/v1
  kind: StatefulSet
  spec: {selector: *selector, template: *template, ordinals: {}, updateStrategy: {type: RollingUpdate, rollingUpdate: {}}}
- apiVersion: apps/v1
  kind: StatefulSet
  spec: {selector: *selector, template: *template, ordinals: {}, podManagementPolicy: Parallel, replicas: 2}
- apiVersion: apps/v1
  kind: DaemonSet
  spec: {selector: *selector, template: *template, updateStrategy: {rollingUpdate: {maxUnavailable: 0, maxSurge: 1}}}
- apiVersion: batch/v1
  kind: Job
  spec: &job
    template: &run {spec: {restartPolicy: Never, containers: [{name: c, image: "keelson.local/web:1", command: ["false"]}]}}
    podFailurePolicy: {rules: [{action: Count, onExitCodes: {operator: In, values: [1]}}]}
- apiVersion: batch/v1
  kind: Job
  spec: {template: *run, completionMode: Indexed, completions: 2, backoffLimitPerIndex: 1, successPolicy: {rules: [{succeededCount: 1}]}}
- {apiVersion: batch/v1, kind: Job, spec: {template: *run, completionMode: Indexed, completions: 2}}
- {apiVersion: batch/v1, kind: CronJob, spec: {schedule: "@every 1s", concurrencyPolicy: Forbid, jobTemplate: {spec: {template: *run}}}}
- apiVersion: autoscaling/v2
  kind: HorizontalPodAutoscaler
  spec:
    maxReplicas: 2
    scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: target}
    metrics:
    - {type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 50}}}
    - {type: Resource, resource: {name: memory, target: {type: AverageValue, averageValue: 1Mi}}}
    behavior:
      scaleUp: &scaling {policies: [{type: Percent, value: 100, periodSeconds: 1}, {type: Pods, value: 1, periodSeconds: 1}]}
      scaleDown: *scaling
- {apiVersion: policy/v1, kind: PodDisruptionBudget, spec: {selector: {}, minAvailable: 1}}
- {apiVersion: policy/v1, kind: PodDisruptionBudget, spec: {selector: {}, maxUnavailable: 1}}
- apiVersion: v1
  kind: Service
  spec: {selector: {app: target}, ports: [{name: a, port: 80}], sessionAffinity: ClientIP, sessionAffinityConfig: {clientIP: {}}}
- {apiVersion: v1, kind: Service, spec: {type: ExternalName, externalName: a.test}}
- {apiVersion: v1, kind: ConfigMap, data: {a: b}}
- {apiVersion: v1, kind: Secret, data: {a: Yg==}}
- {apiVersion: v1, kind: ServiceAccount, secrets: [{name: a}], imagePullSecrets: [{name: a}]}
- {apiVersion: v1, kind: PersistentVolumeClaim, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}, limits: {storage: 1Mi}}}}
- {apiVersion: v1, kind: Event, involvedObject: {namespace: extremes}, message: a}
- {apiVersion: coordination.k8s.io/v1, kind: Lease, spec: {}}
- apiVersion: networking.k8s.io/v1
  kind: Ingress
  spec:
    tls: [{hosts: [NAME.test], secretName: a}]
    rules: [{host: NAME.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: target, port: {number: 80}}}}]}}]
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  spec:
    podSelector: {matchExpressions: [{key: app, operator: In, values: [target]}]}
    ingress: [{ports: [{port: 1}], from: [{podSelector: {}}, {ipBlock: {cidr: 0.0.0.0/0, except: [192.0.2.0/24]}}]}]
- {apiVersion: rbac.authorization.k8s.io/v1, kind: Role, rules: [{apiGroups: [""], resources: [pods], verbs: [get], resourceNames: [a]}]}
- apiVersion: rbac.authorization.k8s.io/v1
  kind: RoleBinding
  roleRef: {kind: ClusterRole, name: view}
  subjects: [{kind: User, name: a}]
- apiVersion: resource.k8s.io/v1
  kind: ResourceClaim
  spec: &claim
    devices:
      requests: [{name: a, exactly: {deviceClassName: a, allocationMode: ExactCount, count: 1}}]
      config: [{opaque: {driver: example.com, parameters: {}}}]
- {apiVersion: resource.k8s.io/v1, kind: ResourceClaimTemplate, spec: {spec: *claim}}
