# Differences from the reference binary (1.34) that are understood. ../README.md describes the format.

# Changes between 1.34 and 1.37
- {reason: version, why: "The user agents name the version.", at: ^handlers/, ignore: '(kube-probe|kube-lifecycle)/1\.3[47]'}
- reason: version
  why: "1.36 does not repeat the container's name in Created and Started events."
  at: '^events/Normal (Created|Started) '
  ignore: '^(Created container: \w+|Started container \w+|Container created|Container started)$'
- {reason: version, why: "1.36 mentions the credential check in Pulled events.", at: ^events/Normal Pulled, ignore: ' and can be accessed by the pod'}
- reason: version
  why: "1.36 keeps lastState after the instance is removed (convertToAPIContainerStatuses); 1.34 loses it."
  at: '^status/\w+Statuses/\w+/lastState'
  upstream: '^(<absent>|\{\})$'
  keelson: '^([^{]|\{pad)'
  case: 'init-fails|"do":"(exit|killSandbox|toggle|patch)"|post-start|startup'
- {reason: version, why: "1.36 announces the start of a resize (pkg/kubelet/allocation).", at: ^events/Normal ResizeStarted$, upstream: ^<absent>$}
- reason: version
  why: "Without that lastState, 1.34 knows of no previous instance whose log was removed."
  at: '^logs/.*previous=true'
  upstream: '^400 previous terminated container'
  keelson: '^200 unable to retrieve container logs'
- {reason: version, why: "1.36 names the generation in resize events.", at: ^events/Normal ResizeCompleted$, ignore: ',"generation":\d+'}
- {reason: version, why: "The counter of terminated containers is newer than 1.34.", at: ^metrics/kubelet_terminated_containers_total$, upstream: ^<absent>$}
- {reason: version, why: "Memory QoS and its gauges are off by default before 1.37.", at: ^metrics/kubelet_memory_qos_node_memory_(min|low)_bytes$, upstream: ^<absent>$}
- reason: version
  why: "1.37 says why a pod cannot start containers."
  at: ^status/conditions/PodReadyToStartContainers/(reason|message)$
  upstream: ^<absent>$
  keelson: '^(PodSandboxNotReady|no pod sandbox exists|pod sandbox is not ready)$'
- {reason: version, why: "1.37 reports a missing pull secret only after a failed pull.", at: ^events/Warning FailedToRetrieveImagePullSecret$, keelson: ^<absent>$}
- {reason: version, why: "The pods API is newer than 1.34.", at: ^files/pods-api$, upstream: ^<absent>$}

# Bugs
- reason: upstream-bug
  shownBy: sidecar-port
  why: "Upstream maps no ports of sidecars, although the scheduler reserves their host ports."
  at: '^calls/.*/port_mappings/\d+/container_port$'
  upstream: ^<absent>$
  keelson: ^(90|8020)$
  case: '(sidecar-port|http-readiness) sidecar'
- {reason: upstream-bug, shownBy: query-space, why: "Upstream sends a space in a query as it is, which breaks the request line.", at: ^handlers/, upstream: '\?q=a b', ignore: 'q=a( |%20)b'}
- reason: upstream-bug
  shownBy: ended-pod
  why: "After its restart upstream removes the address from the status of a pod that has ended."
  at: '^status/podIP(s/0/ip)?$'
  upstream: ^<absent>$
  case: '; restart.*; (Succeeded|Failed)$'
- reason: upstream-bug
  shownBy: rejected-pod
  why: "After an edit or its restart upstream reports the containers of a rejected pod as killed."
  at: '^status/(condition|(initC|ephemeralC|c)ontainerStatuses|hostIP|podIP)'
  keelson: ^(<absent>|example.test/gate)$
  case: 'rejected.*(; restart|"do":"(edit|patch)").*; Failed$'
- reason: upstream-bug
  shownBy: deleted-before-start
  why: "Upstream leaves the old reason in the conditions of a pod that is deleted before it starts."
  at: '^status/conditions/(Containers)?Ready/(reason|message)$'
  upstream: '^(ContainersNotReady|containers with unready status: .*)$'
  keelson: '^(PodFailed|<absent>)$'
  case: '; deletion; Failed$'
- {reason: upstream-bug, shownBy: hook-fallback, why: "Upstream's source records a hook's fallback to HTTP, but no event arrives.", at: ^events/Warning LifecycleHTTPFallback$, upstream: ^<absent>$, keelson: 'retry with HTTP succeeded$'}
- {reason: upstream-bug, shownBy: query-quote, why: "Upstream sends a quotation mark in a query as it is, which no URI may contain.", at: ^handlers/, ignore: 'a=(\\+"b\\+"|%22b%22)'}
- reason: upstream-bug
  shownBy: probe-grace
  why: "Upstream ignores a probe's own grace period when it kills the last container of a pod that does not restart."
  at: '^calls/StopContainer (app|second)/\d+/timeout$'
  upstream: ^(20|30|60)$
  keelson: ^2$
  case: '(policy Never|restart-rules).*"probe":"Liveness"'
- reason: upstream-bug
  shownBy: sysctl-name
  why: "Upstream normalizes the name of a sysctl only in the sync that creates the sandbox."
  at: '^calls/.*/sandbox_config/linux/sysctls/net[./]ipv4[./]tcp_syncookies$'
  ignore: ^0$
- reason: upstream-bug
  shownBy: pod-limit
  why: "Upstream reports an inherited pod-level limit as the container's own, but only if that has another limit."
  at: '^status/\w+Statuses/\w+/resources/limits/(cpu|memory)$'
  upstream: ^(2|256Mi)$
  keelson: ^<absent>$
  case: pod-resources
- reason: upstream-bug
  shownBy: rounded-limit
  endsLife: true
  why: "Upstream takes a memory limit that the kernel has rounded for a changed one, and announces it."
  at: '^(calls/UpdatePodSandboxResources|order/sandbox/)'
  case: '"memory":"24Mi"'
  upstream: '^([^R]|.*UpdatePodSandboxResources)'
  keelson: '^(<absent>|RunPodSandbox(, StopPodSandbox)?)$'
- reason: upstream-bug
  shownBy: resize-while-waiting
  why: "Upstream never updates the pod's cgroup for a container that is resized while it does not run."
  at: '^host/cgroup/cpu\.(shares|weight)$'
  case: 'cannot-start app.*"cpu":"7m".*"do":"exit"'
  upstream: '^burstable \d+$'
  keelson: '^burstable \d+$'
- {reason: upstream-bug, shownBy: header-spaces, why: "Upstream sends spaces around an HTTP/2 header value, which the protocol forbids.", at: ^handlers/, case: http2-readiness, ignore: ' ?padded ?'}
- {reason: upstream-bug, shownBy: broken-log, why: "Upstream skips a broken log record, unless it is the first that it reads.", at: ^logs/, upstream: '^200 failed to get parse function', keelson: '^200 '}
- reason: upstream-bug
  shownBy: image-sub-path
  why: "In a pod with an image volume, upstream gives the subPaths of other volumes as image subPaths too."
  at: '^calls/.*/mounts//(etc/one|part|expr|data|disk)/image_sub_path$'
  keelson: ^<absent>$
  case: image-volume
- reason: upstream-bug
  shownBy: limited-sidecar
  endsLife: true
  why: "Upstream takes an init container without limits for limited if a limited sidecar precedes it, and so limits the pod."
  at: '^(host/cgroup/|calls/UpdatePodSandboxResources .*/)(cpu.cfs_quota_us|memory.limit_in_bytes|cpu.max|memory.max|cpu_quota)$'
  keelson: '(-1|9223372036854771712| max( \d+)?)$'
  case: 'sidecar, (proxy|setup).*resources (sidecar|proxy)'
- reason: upstream-bug
  shownBy: rejected-pod
  why: "Having taken up a rejected pod again, upstream answers as if its containers had existed."
  at: '^(logs/|status/observedGeneration$)'
  keelson: '^(400 container .* is not available|1)$'
  case: 'rejected.*(; restart|"do":"(edit|patch)").*; Failed$'
- {reason: upstream-bug, shownBy: overhead-quota, why: "Upstream subtracts the overhead from the -1 that means no quota.", at: '^calls/UpdatePodSandboxResources .*/cpu_quota$', upstream: ^-1001$, keelson: ^-1$}
- reason: upstream-bug
  shownBy: edit-while-mounting
  endsLife: true
  why: "While it waits for a volume, upstream ignores edits of the pod for up to two minutes."
  at: '^status/((conditions/\w+/)?observedGeneration$|ephemeralContainerStatuses|initContainerStatuses/sidecar/image$)'
  upstream: '^(<absent>|\d|keelson.local/web:1)$'
  case: 'cannot-mount.*"do":"patch"'
- reason: upstream-bug
  shownBy: refresh-while-mounting
  why: "Meanwhile it does not refresh the pod's other volumes."
  at: '^host/pod/volumes/kubernetes.io~(configmap|secret|projected|downward-api)/\w+/.'
  keelson: '(?s) (rotated|changed|key|\d+|-> \.\.data/new)$|app="changed"|added="1"|nudge="second"'
  case: 'cannot-mount.*"do":"(edit|patch)"'
- reason: upstream-bug
  shownBy: left-running
  endsLife: true
  why: "A pod that never restarts gets no new sandbox. If a container's own policy restarts it, upstream leaves the pod Running forever."
  at: '^status/phase$'
  upstream: '^Running$'
  keelson: '^(Succeeded|Failed)$'
  case: '^stuck, .*(restarts-always|restart-rules).*policy Never.*(killSandbox|"probe":"Liveness")'
- reason: upstream-bug
  shownBy: left-pending
  endsLife: true
  why: "If such a pod has a container that could not be created, upstream leaves it Pending forever."
  at: '^status/phase$'
  upstream: '^Pending$'
  keelson: '^Failed$'
  case: 'cannot-start app.*policy Never.*killSandbox'
- reason: upstream-bug
  shownBy: started-again
  endsLife: true
  why: "In a new sandbox upstream starts a container again that had ended for good under its own restart policy."
  at: '^order/(app|second)/[1-9]$'
  upstream: '^CreateContainer'
  keelson: '^<absent>$'
  case: 'restart-rules.*"do":"(exit|toggle)".*killSandbox'
- reason: upstream-bug
  shownBy: skipped-init
  endsLife: true
  why: "In a new sandbox upstream runs only the first init container, because it takes the last one's exit in the old sandbox for the end."
  at: '^order/setup/1$'
  upstream: '^<absent>$'
  keelson: '^CreateContainer, StartContainer$'
  case: ', init, (\w+, )*setup, .*policy (Always|OnFailure).*killSandbox'
- reason: upstream-bug
  shownBy: replaced-sandbox
  endsLife: true
  why: "If a probe kills the last container and only a restart rule starts it again, upstream also replaces the sandbox."
  at: '^events/Normal Killing spec.containers'
  upstream: '^Stopping container \w+$'
  keelson: '^Container \w+ failed (liveness|startup) probe$'
  case: 'restart-rules.*policy (Always|OnFailure)'

# Races
- reason: timing
  endsLife: true
  why: "If a sandbox dies again during an init container's back-off, upstream skips that container in the next sandbox."
  at: '^events/Warning BackOff spec.initContainers'
  upstream: '^Back-off'
  keelson: '^<absent>$'
  case: 'killSandbox.*killSandbox'
- reason: timing
  why: "Upstream reports objects as unreadable until their watches have started, and retries."
  at: '^events/Warning Failed(Mount)?( |$)'
  ignore: '(^| \| )([^|]*(failed to sync \w+ cache: timed out waiting for the condition|object "[^|]*" not registered)\]?( \| )?)+|\s\|\s'
- {reason: timing, why: "Upstream's pod directory is open to others if a volume is set up before it.", at: '^host/pod/(\.|volumes|plugins)$', upstream: '^40755 0:0$', keelson: '^40750 0:0$'}
- reason: timing
  why: "After its restart a kubelet on a busy machine reports mounted volumes as failed until their CSI driver has registered again."
  at: ^events/Warning FailedMount$
  case: '; restart'
  ignore: '(^| \| )[^|]*driver name \S+ not found in the list of registered CSI drivers( \| )?'

# Wording
- {reason: wording, why: "An option that is not a number.", at: '^logs/.*=many$', upstream: '^400 ', keelson: '^400 unable to decode'}
- reason: wording
  why: "A sidecar is stopped for a change or a failed probe."
  at: '^events/Normal Killing spec.initContainers'
  ignore: 'Stopping container (sidecar|proxy)| \| '
- reason: wording
  why: "A failed probe ends the last container of a pod that does not restart."
  at: '^events/Normal Killing spec.containers'
  upstream: '^Stopping container \w+$'
  keelson: '^Container \w+ failed (liveness|startup) probe$'
- reason: wording
  why: "Without watches, as in this test, upstream names a missing object's kind in the plural."
  at: '^(events/Warning Failed|status/.*/waiting/message$)'
  upstream: 's "late" not found'
  keelson: '"late" not found'
  ignore: 's? "late" not found'
- reason: wording
  why: "A request gets no reply that can be parsed."
  at: ^events/Warning Unhealthy
  upstream: 'probe failed: Get'
  keelson: 'probe failed: Get'
  ignore: 'probe failed: Get "[^ ]*( [^ ]*)?": [^|]*'
- reason: wording
  why: "A request cannot be made, or its reply's body not be read."
  at: ^events/Warning Unhealthy
  upstream: probe errored
  keelson: probe errored
  ignore: 'probe errored and resulted in \w+ state: [^|]*'
- {reason: wording, why: "A gRPC probe fails.", at: ^events/Warning Unhealthy, case: grpc-readiness, ignore: 'probe failed: (error: |service unhealthy|this server does not)[^|]*'}
- {reason: wording, why: "The place of the second Connection header.", at: ^handlers/, upstream: 'Connection: keep-alive', ignore: 'Connection: close\\+r\\+n'}

# Decisions. These describe how a kubelet is built, or keep what a release wrote or exported.
- reason: decision
  why: "Keelson keeps allocations in the pod's status and directory, so it has none of upstream's checkpoints."
  at: '^files/((actuated|allocated)_pods_state|checkpoints|dra_manager_state)$'
  keelson: ^<absent>$
- {reason: decision, why: "Keelson keeps its pods' images also when it starts without the API server.", at: ^files/pod_images.json$, upstream: ^<absent>$, keelson: '^100600 0:0$'}
- {reason: decision, why: "Released kubelets record in one file which credentials pulled an image.", at: ^files/image_pulls.json$, upstream: ^<absent>$, keelson: '^100600 0:0$'}
- reason: decision
  why: "Links to a pod's claims, which upstream keeps in memory. Released kubelets need them after a rollback."
  at: ^host/pod/claims(/\w+)?$
  upstream: ^<absent>$
  keelson: '^(40750 0:0$|120777 0:0 -> /var/lib/kubelet/pods/<uid>/volumes/)'
- reason: decision
  why: "A local volume keeps its nested mounts, as in earlier releases. As a slave it can be unmounted without unmounting those."
  at: '^(host|inside/\w+)/mounts/.*(-disk(/|$)|/disk$)'
  ignore: ', "master"'
- {reason: decision, why: "There is no Go runtime.", at: ^metrics/go_, keelson: ^<absent>$}
- {reason: decision, why: "It takes the place of go_goroutines.", at: ^metrics/keelson_tasks$, upstream: ^<absent>$}
- reason: decision
  why: "Metrics of Go libraries: API server code, the metrics registry, feature gates, work queues and client-go's transport."
  at: '^metrics/((aggregator_discovery|apiserver|cardinality_enforcement|workqueue)_\w+|(disabled|hidden|registered)_metrics_total|kubernetes_feature_enabled|rest_client_(exec_plugin|rate_limiter|transport|request_size|response_size)_\w+)$'
  keelson: ^<absent>$
- reason: decision
  why: "Released series that upstream lacks, or exports only after the first eviction or error, or where the kernel accounts I/O for it."
  at: '^metrics/(kubelet_(evictions|runtime_operations_errors_total|pod_start_step_duration_seconds_(bucket|count|sum))|cadvisor/container_fs_(reads|writes)_bytes_total)$'
  upstream: ^<absent>$
- reason: decision
  why: "As in earlier releases, Keelson measures a claim's file system if its driver reports no usage, and does so on request instead of on a timer."
  at: '^metrics/kubelet_volume_stats_((available|capacity|used)_bytes|inodes(_free|_used)?)$'
  upstream: ^<absent>$
- reason: decision
  why: "Upstream asks for an OOM score that cannot be set without CAP_SYS_RESOURCE; Keelson asks for its own."
  at: '^calls/.*/oom_score_adj$'
  upstream: ^-997$
  keelson: ^<absent>$
- reason: decision
  why: "An evicted pod has failed even if its containers exit with 0, so that a Job does not count interrupted work as done."
  at: ^day/pods/
  upstream: '^Succeeded "" "TerminationByKubelet", 0 running, started None$'
  keelson: '^Failed "Evicted" "TerminationByKubelet", 0 running, started None$'
