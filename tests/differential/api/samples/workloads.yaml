# Workloads and the objects that scale or protect them.
PodTemplate:
  template: &template
    metadata: {labels: {app: a}}
    spec: {containers: &containers [{name: app, image: "app:1"}]}
PodTemplate/spec: {$focus: /template/spec, template: *template}
ReplicationController: {spec: {template: *template}, status: &replicas {replicas: 2, readyReplicas: 1}}
ReplicaSet: {spec: &workload {selector: &selector {matchLabels: {app: a}}, template: *template}, status: *replicas}
Deployment:
  spec: {<<: *workload, strategy: {rollingUpdate: {maxSurge: 0}}}
  status: {<<: *replicas, collisionCount: 1}
DaemonSet:
  spec: {<<: *workload, updateStrategy: {rollingUpdate: {maxUnavailable: 1}}}
  status: {numberReady: 1, collisionCount: 1}
StatefulSet:
  spec:
    <<: *workload
    updateStrategy: {type: RollingUpdate}
    volumeClaimTemplates: [{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}]
  status: *replicas
ControllerRevision: {data: {a: 1}, revision: 1}
Job:
  spec: &job {template: {spec: {containers: *containers, restartPolicy: Never}}}
  status: {active: 1, failed: 1, startTime: &time "2005-01-01T00:00:00Z"}
Job/indexed:
  spec:
    manualSelector: true
    selector: *selector
    template: {<<: *template, spec: {containers: *containers, restartPolicy: Never}}
    completionMode: Indexed
    completions: 5
    backoffLimitPerIndex: 1
    successPolicy: {rules: [{succeededIndexes: 0-2, succeededCount: 1}]}
    podFailurePolicy:
      rules: [{action: FailIndex, onExitCodes: {operator: In, values: [1, 2]}}, {action: Ignore, onPodConditions: [{type: DisruptionTarget}]}]
  status:
    startTime: *time
    completionTime: *time
    completedIndexes: "1"
    conditions: [{type: SuccessCriteriaMet, status: "True"}, {type: Complete, status: "True"}]
CronJob: {spec: {schedule: "0 3 * * *", jobTemplate: {spec: *job}}, status: {lastScheduleTime: *time}}
PodDisruptionBudget:
  spec: {selector: *selector, minAvailable: 1}
  status: {conditions: [{type: A, status: "True", reason: A, lastTransitionTime: *time}]}
HorizontalPodAutoscaler/v1:
  apiVersion: autoscaling/v1
  spec: &autoscaler {maxReplicas: 3, scaleTargetRef: &target {apiVersion: apps/v1, kind: Deployment, name: a}}
  status: {desiredReplicas: 1}
HorizontalPodAutoscaler/v2:
  apiVersion: autoscaling/v2
  spec:
    <<: *autoscaler
    behavior: {scaleDown: {policies: [{type: Pods, value: 1, periodSeconds: 10}]}}
    metrics:
      - {type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 50}}}
      - {type: Object, object: {describedObject: *target, metric: {name: a}, target: {type: Value, value: 1}}}
      - {type: ContainerResource, containerResource: {name: cpu, container: a, target: &average {type: AverageValue, averageValue: 1}}}
      - {type: Pods, pods: {metric: {name: a}, target: *average}}
      - {type: External, external: {metric: {name: a}, target: *average}}
  status: {currentMetrics: [{type: Resource, resource: {name: cpu, current: {averageUtilization: 1}}}]}
