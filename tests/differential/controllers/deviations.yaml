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

# What the generators avoid, because its effects would spread. These entries apply only to the cases of --directed.

- {reason: upstream-bug, shownBy: endedpod-0, onlyIn: endedpod-0,
   why: &endedpod 'Upstream keeps the endpoint of a pod that ends while it is not ready, until the next sync.',
   case: '^Endpoint(s|Slice)/', at: '^/(endpoints|subsets)$', upstream: '"10\.1\.0\.1"', keelson: '^$'}
- {reason: upstream-bug, shownBy: endedpod-0, onlyIn: endedpod-0, why: *endedpod,
   case: '^EndpointSlice/', at: '^/ports$', upstream: '"port":80,', keelson: '^$'}

- {reason: upstream-bug, shownBy: noschedule-1, onlyIn: noschedule-1,
   why: &noschedule 'Upstream leaves the status of a DaemonSet outdated after a NoSchedule taint, until the next sync.',
   case: '^DaemonSet/', at: '^/status/((current|desired|updated)NumberScheduled|numberAvailable|numberReady)$', upstream: '^1$', keelson: '^0?$'}
- {reason: upstream-bug, shownBy: noschedule-1, onlyIn: noschedule-1, why: *noschedule,
   case: '^DaemonSet/', at: '^/status/numberMisscheduled$', upstream: '^0$', keelson: '^1$'}

- {reason: upstream-bug, shownBy: backoff-2, onlyIn: backoff-2,
   why: 'Upstream reports no active pods while a Job backs off.',
   case: '^Job/', at: '^/status/active$', upstream: '^$', keelson: '^1$'}

- {reason: upstream-bug, shownBy: readybackoff-6, onlyIn: readybackoff-6,
   why: &readybackoff 'If a pod is ready while its Job backs off, upstream does not record the failed pod.',
   case: '^Job/', at: '^/status/(active|ready)$', upstream: '^2$', keelson: '^1$'}
- {reason: upstream-bug, shownBy: readybackoff-6, onlyIn: readybackoff-6, why: *readybackoff,
   case: '^Job/', at: '^/status/failed$', upstream: '^$', keelson: '^1$'}
- {reason: upstream-bug, shownBy: readybackoff-6, onlyIn: readybackoff-6, why: *readybackoff,
   case: '^Pod/', at: '^/metadata/finalizers$', upstream: 'job-tracking', keelson: '^$'}

- {reason: upstream-bug, shownBy: reserved-3, onlyIn: reserved-3,
   why: &reserved 'Upstream binds a claim to a free volume with fewer access modes, although another is reserved for it.',
   case: '^PersistentVolumeClaim/', at: '^/spec/volumeName$', upstream: '-free$', keelson: '-kept$'}
- {reason: upstream-bug, shownBy: reserved-3, onlyIn: reserved-3, why: *reserved,
   case: '^PersistentVolumeClaim/', at: '^/status/accessModes$', upstream: '^\["ReadWriteOnce"]$', keelson: '^\["ReadWriteOnce","ReadOnlyMany"]$'}
- {reason: upstream-bug, shownBy: reserved-3, onlyIn: reserved-3, why: *reserved,
   case: '^PersistentVolume/.*-free$', at: '^/(spec/claimRef/|status/phase$|metadata/annotations/.*/bound-by-controller$)', upstream: '.', keelson: '^(Available)?$'}
- {reason: upstream-bug, shownBy: reserved-3, onlyIn: reserved-3, why: *reserved,
   case: '^PersistentVolume/.*-kept$', at: '^/(spec/claimRef/|status/phase$)', upstream: '^(Available)?$', keelson: '.'}

- {reason: upstream-bug, shownBy: foreground-4, onlyIn: foreground-4,
   why: 'Upstream stops blocking a foreground deletion if a grandchild was once deleted in the foreground and still exists.',
   case: '^ConfigMap/root$', at: '^count$', upstream: '^0$', keelson: '^1$'}
- {reason: timing, onlyIn: foreground-4,
   why: &child 'Upstream then either unblocks the child, or removes it before its own dependent.',
   case: '^ConfigMap/child$', at: '/blockOwnerDeletion$', upstream: '^false$', keelson: '^true$'}
- {reason: timing, onlyIn: foreground-4, why: *child,
   case: '^ConfigMap/child$', at: '^count$', upstream: '^0$', keelson: '^1$'}

- {reason: version, onlyIn: ondelete-5,
   why: &ondelete 'Before 1.37, an OnDelete StatefulSet never advances its currentRevision.',
   case: '^StatefulSet/', at: '^/status/currentRevision$', upstream: '<v1>$', keelson: '<v2>$'}
- {reason: version, onlyIn: ondelete-5, why: *ondelete,
   case: '^StatefulSet/', at: '^/status/currentReplicas$', upstream: '^$', keelson: '^1$'}
