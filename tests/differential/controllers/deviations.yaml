# Differences that Keelson keeps. An entry explains a difference if all of its regular expressions match.

- reason: version
  why: >
    Suspending a Job clears its start time since MutableSchedulingDirectivesForSuspendedJobs, which 1.36 turns on
    (pkg/controller/job/job_controller.go, pkg/features/kube_features.go).
  case: ^Job/
  at: ^/status/startTime$
  upstream: ^TIME$
  keelson: ^$

- reason: version
  why: A bound claim has the condition Unused since PersistentVolumeClaimUnusedSinceTime, which 1.37 turns on.
  case: ^PersistentVolumeClaim/
  at: ^/status/conditions/Unused/(type|status|reason|message|lastTransitionTime)$
  upstream: ^$

- reason: version
  why: Since 1.36 an autoscaler records after each rescale whether it has scaled its target to zero.
  case: ^HorizontalPodAutoscaler/
  at: ^/status/conditions/ScaledToZero/(type|status|reason|message|lastTransitionTime)$
  upstream: ^$

- reason: version
  why: Since 1.37 the message of a preemptor names its node and counts its victims.
  case: ^Pod/
  at: ^/status/conditions/PodScheduled/message$
  ignore: ' preemption: found a potential placement for pod on node \S+, preempting \d+ victims$'

- reason: upstream-bug
  shownBy: bugs-2
  why: >
    If a claim is missing, upstream's message ends with the text of an internal error, which it also logs as
    "Status after running PostFilter plugins".
  case: ^Pod/
  at: ^/status/conditions/PodScheduled/message$
  upstream: 'persistentvolumeclaim .*\. not found$'
  ignore: '(not found|no new claims to deallocate, preemption: 0/\d+ nodes are available: \d+ Preemption is not helpful for scheduling\.)$'

- reason: upstream-bug
  shownBy: bugs-2
  why: Upstream erases generateName when it updates a mirrored EndpointSlice.
  case: ^EndpointSlice/
  at: ^/metadata/generateName$
  upstream: ^$

- reason: upstream-bug
  shownBy: bugs-2
  why: >
    Upstream takes the stored null of a slice without ports for other ports than its own empty list. It therefore rewrites
    such a slice in every sync, with that sync's trigger time (NewPortMapKey in k8s.io/endpointslice/util).
  case: ^EndpointSlice/.* without ports$
  at: ^/metadata/annotations/endpoints.kubernetes.io/last-change-trigger-time$
  upstream: ^(TIME)?$
  keelson: ^(TIME)?$

- reason: timing
  why: >
    At a history limit of 0, upstream deletes a finished Job before its cache has the CronJob's new status. It then sometimes
    reports that Job as missing.
  case: ^CronJob/
  at: ^event MissingJob$
  upstream: '^Normal MissingJob cronjob-controller: Active job went missing: \S+$'
  keelson: ^$

- reason: timing
  why: >
    Upstream's API server, which both sides use, can check a new Service before its cache has the Service's IPAddress. It then
    announces a repair.
  case: ^Service/
  at: ^event ClusterIPNotAllocated$
  ignore: '^Warning ClusterIPNotAllocated ipallocator-repair-controller: Cluster IP \[IPv[46]\]: \S+ is not allocated; repairing$'
