# Differences that Keelson keeps. An entry explains a difference if all of its regular expressions match.

- cause: version
  why: >
    Suspending a Job clears its start time since MutableSchedulingDirectivesForSuspendedJobs, which 1.36 turns on
    (pkg/controller/job/job_controller.go, pkg/features/kube_features.go).
  object: ^Job/
  at: ^/status/startTime$
  upstream: ^TIME$
  keelson: ^$

- cause: upstream-bug
  why: >
    If a claim is missing, upstream's message ends with the text of an internal error, which it also logs as
    "Status after running PostFilter plugins".
  object: ^Pod/
  at: ^/status/conditions/PodScheduled/message$
  upstream: 'persistentvolumeclaim .*\. not found$'
  except: '(not found|no new claims to deallocate, preemption: 0/\d+ nodes are available: \d+ Preemption is not helpful for scheduling\.)$'

- cause: upstream-bug
  why: Upstream erases generateName when it updates a mirrored EndpointSlice.
  object: ^EndpointSlice/
  at: ^/metadata/generateName$
  upstream: ^$

- cause: upstream-bug
  why: >
    Upstream takes the stored null of a slice without ports for other ports than its own empty list. It therefore rewrites
    such a slice in every sync, with that sync's trigger time (NewPortMapKey in k8s.io/endpointslice/util).
  object: ^EndpointSlice/.* without ports$
  at: ^/metadata/annotations/endpoints.kubernetes.io/last-change-trigger-time$
  upstream: ^(TIME)?$
  keelson: ^(TIME)?$

- cause: upstream-bug
  why: >
    At a history limit of 0, upstream deletes a finished Job before its cache has the CronJob's new status. It then sometimes
    reports that Job as missing.
  object: ^CronJob/
  at: ^event MissingJob$
  upstream: '^Normal MissingJob cronjob-controller: Active job went missing: \S+$'
  keelson: ^$

- cause: upstream-bug
  why: >
    Upstream's API server, which both sides use, can check a new Service before its cache has the Service's IPAddress. It then
    announces a repair.
  object: ^Service/
  at: ^event ClusterIPNotAllocated$
  except: '^Warning ClusterIPNotAllocated ipallocator-repair-controller: Cluster IP \[IPv[46]\]: \S+ is not allocated; repairing$'
