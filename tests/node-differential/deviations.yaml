# Differences from the reference binary (1.34) that are understood. README.md describes the format.

# Changes between 1.34 and 1.36
- {kind: version, why: "The user agents name the version.", at: ^handlers/, ignore: '(kube-probe|kube-lifecycle)/1\.3[46]'}
- kind: version
  why: "1.36 does not repeat the container's name in Created and Started events."
  at: '^events/Normal (Created|Started) '
  ignore: '^(Created container: \w+|Started container \w+|Container created|Container started)$'
- {kind: version, why: "1.36 mentions the credential check in Pulled events.", at: ^events/Normal Pulled, ignore: ' and can be accessed by the pod'}
- kind: version
  why: "1.36 keeps lastState after the instance is removed (convertToAPIContainerStatuses); 1.34 loses it."
  at: '^status/\w+Statuses/\w+/lastState'
  upstream: '^(<absent>|\{\})$'
  keelson: '^([^{]|\{pad)'
  life: 'init-fails|"do":"(exit|killSandbox|toggle|patch)"|post-start|startup'
- {kind: version, why: "1.36 announces the start of a resize (pkg/kubelet/allocation).", at: ^events/Normal ResizeStarted$, upstream: ^<absent>$}
- kind: version
  why: "Without that lastState, 1.34 knows of no previous instance whose log was removed."
  at: '^logs/.*previous=true'
  upstream: '^400 previous terminated container'
  keelson: '^200 unable to retrieve container logs'
- {kind: version, why: "1.36 names the generation in resize events.", at: ^events/Normal ResizeCompleted$, ignore: ',"generation":\d+'}
- {kind: version, why: "The counter of terminated containers is newer than 1.34.", at: ^metrics/kubelet_terminated_containers_total$, upstream: ^<absent>$}

# Bugs
- kind: bug
  why: "Upstream maps no ports of sidecars, although the scheduler reserves their host ports."
  at: '^calls/.*/port_mappings/'
  upstream: ^<absent>$
  life: '(sidecar-port|http-readiness) sidecar'
- kind: bug
  why: "Upstream asks for an OOM score that cannot be set without CAP_SYS_RESOURCE; Keelson asks for its own."
  at: '^calls/.*/oom_score_adj$'
  upstream: ^-997$
  keelson: ^<absent>$
- kind: bug
  why: "Upstream reports objects as unreadable until their watches have started, and retries."
  at: '^events/Warning Failed(Mount)?( |$)'
  ignore: '(^| \| )([^|]*(failed to sync \w+ cache: timed out waiting for the condition|object "[^|]*" not registered)\]?( \| )?)+|\s\|\s'
- {kind: bug, why: "Upstream sends a space in a query as it is, which breaks the request line.", at: ^handlers/, upstream: '\?q=a b', ignore: 'q=a( |%20)b'}
- kind: bug
  why: "After its restart upstream removes the address from the status of a pod that has ended."
  at: ^status/podIP
  upstream: ^<absent>$
  life: '; restart.*; (Succeeded|Failed)$'
- kind: bug
  why: "After an edit or its restart upstream reports the containers of a rejected pod as killed."
  at: '^status/(condition|(initC|ephemeralC|c)ontainerStatuses|hostIP|podIP)'
  keelson: ^(<absent>|example.test/gate)$
  life: 'rejected.*(; restart|"do":"(edit|patch)").*; Failed$'
- kind: bug
  why: "Upstream leaves the old reason in the conditions of a pod that is deleted before it starts."
  at: '^status/conditions/(Containers)?Ready/(reason|message)$'
  upstream: '^(ContainersNotReady|containers with unready status: .*)$'
  keelson: '^(PodFailed|<absent>)$'
  life: '; deletion; Failed$'
- {kind: bug, why: "Upstream's pod directory is open to others if a volume is set up before it.", at: '^host/pod/(\.|volumes|plugins)$', upstream: '^40755 0:0$', keelson: '^40750 0:0$'}
- {kind: bug, why: "Upstream's source records a hook's fallback to HTTP, but no event arrives.", at: ^events/Warning LifecycleHTTPFallback$, upstream: ^<absent>$}
- {kind: bug, why: "Upstream sends a quotation mark in a query as it is, which no URI may contain.", at: ^handlers/, ignore: 'a=(\\+"b\\+"|%22b%22)'}
- kind: bug
  why: "Upstream ignores a probe's own grace period when it kills the last container of a pod that does not restart."
  at: '^calls/StopContainer (app|second)/\d+/timeout$'
  keelson: ^2$
  life: '(policy Never|restart-rules).*"probe":"Liveness"'
- kind: bug
  why: "Upstream normalizes the name of a sysctl only in the sync that creates the sandbox."
  at: '^calls/.*/sandbox_config/linux/sysctls/net[./]ipv4[./]tcp_syncookies$'
  ignore: ^0$
- kind: bug
  why: "Upstream reports an inherited pod-level limit as the container's own, but only if that has another limit."
  at: '^status/\w+Statuses/\w+/resources/limits/(cpu|memory)$'
  upstream: ^(2|256Mi)$
  keelson: ^<absent>$
  life: pod-resources
- kind: bug
  why: "Upstream takes a memory limit that the kernel has rounded for a changed one, and announces it."
  at: '^(calls/UpdatePodSandboxResources|order/sandbox/)'
  life: '"memory":"24Mi"'
  upstream: '^([^R]|.*UpdatePodSandboxResources)'
  keelson: '^(<absent>|RunPodSandbox(, StopPodSandbox)?)$'
- {kind: bug, why: "Upstream sends spaces around an HTTP/2 header value, which the protocol forbids.", at: ^handlers/, life: http2-readiness, ignore: ' ?padded ?'}
- {kind: bug, why: "Upstream skips a broken log record, unless it is the first that it reads.", at: ^logs/, upstream: '^200 failed to get parse function', keelson: '^200 '}
- kind: bug
  why: "In a pod with an image volume, upstream gives the subPaths of other volumes as image subPaths too."
  at: '^calls/.*/mounts//(etc/one|part|expr|data|disk)/image_sub_path$'
  keelson: ^<absent>$
  life: image-volume
- kind: bug
  why: "Upstream takes an init container without limits for limited if a limited sidecar precedes it, and so limits the pod."
  at: '^(host/cgroup/|calls/UpdatePodSandboxResources .*/)(cpu.cfs_quota_us|memory.limit_in_bytes|cpu_quota)$'
  keelson: '(-1|9223372036854771712)$'
  life: &after-limited-sidecar 'sidecar, (proxy|setup).*resources (sidecar|proxy)'
- {kind: bug, why: "That limit also bounds the pod's tmpfs volumes.", at: '^(host|inside/\w+)/mounts/', life: *after-limited-sidecar, ignore: 'size=\d+k'}
- kind: bug
  why: "Having taken up a rejected pod again, upstream answers as if its containers had existed."
  at: '^(logs/|status/observedGeneration$)'
  keelson: '^(400 container .* is not available|1)$'
  life: 'rejected.*(; restart|"do":"(edit|patch)").*; Failed$'
- {kind: bug, why: "Upstream subtracts the overhead from the -1 that means no quota.", at: '^calls/UpdatePodSandboxResources .*/cpu_quota$', upstream: ^-1001$, keelson: ^-1$}
- kind: bug
  why: "After its restart a kubelet on a busy machine reports mounted volumes as failed until their CSI driver has registered again."
  at: ^events/Warning FailedMount$
  life: '; restart'
  ignore: '(^| \| )[^|]*driver name \S+ not found in the list of registered CSI drivers( \| )?'
- kind: bug
  why: "While it waits for a volume, upstream ignores edits of the pod for up to two minutes."
  at: '^status/((conditions/\w+/)?observedGeneration$|ephemeralContainerStatuses|initContainerStatuses/sidecar/image$)'
  upstream: '^(<absent>|\d|keelson.local/web:1)$'
  life: 'cannot-mount.*"do":"patch"'
- kind: bug
  why: "Meanwhile it does not refresh the pod's other volumes."
  at: '^host/pod/volumes/kubernetes.io~(configmap|secret|projected|downward-api)/\w+/.'
  life: 'cannot-mount.*"do":"(edit|patch)"'
- kind: bug
  why: "It also misses a shortened deadline."
  at: '^(stuck$|phases$|status/|host/|events/Normal DeadlineExceeded$)'
  life: '^stuck, .*cannot-mount.*"activeDeadlineSeconds":1.*; (Failed|gone)$'
- kind: bug
  why: "A pod that never restarts gets no new sandbox. If a container's own policy restarts it, upstream leaves the pod Running forever."
  at: '^(stuck$|phases$|status/(phase$|observedGeneration$|conditions/|podIP)|host/|calls/NodeUn|order/(claim|inline)$)'
  life: '^stuck, .*(restarts-always|restart-rules).*policy Never.*killSandbox.*; (Succeeded|Failed|gone)$'
- kind: bug
  why: "In a new sandbox upstream starts a container again that had ended for good under its own restart policy."
  at: '^(stuck$|phases$|status/|events/|logs/|host/(log|pod/containers)|handlers/|(calls/\w+ |order/)(app|second)/)'
  life: 'restart-rules.*"do":"(exit|toggle)".*killSandbox'
- kind: bug
  why: "If a probe kills the last container and only a restart rule starts it again, upstream also replaces the sandbox."
  at: '^(calls/(Run|Stop)PodSandbox |calls/CreateContainer \w+/\d+/(pod_sandbox_id|sandbox_config/metadata/attempt)$|order/sandbox/|events/Normal (SandboxChanged|Killing)|status/podIP|host/pod/etc-hosts$)'
  life: 'restart-rules.*policy (Always|OnFailure).*"probe":"Liveness"'

# Wording
- {kind: wording, why: "An option that is not a number.", at: '^logs/.*=many$', upstream: '^400 ', keelson: '^400 unable to decode'}
- kind: wording
  why: "A sidecar is stopped for a change or a failed probe."
  at: '^events/Normal Killing spec.initContainers'
  ignore: '(Init c|C)ontainer (sidecar|proxy) |, will be restarted|Stopping container (sidecar|proxy)| \| '
- kind: wording
  why: "A failed probe ends the last container of a pod that does not restart."
  at: '^events/Normal Killing spec.containers'
  upstream: '^Stopping container \w+$'
  keelson: '^Container \w+ failed (liveness|startup) probe$'
- kind: wording
  why: "Without watches, as in this test, upstream names a missing object's kind in the plural."
  at: '^(events/Warning Failed|status/.*/waiting/message$)'
  upstream: 's "late" not found'
  keelson: '"late" not found'
  ignore: 's? "late" not found'
- kind: wording
  why: "A request gets no reply that can be parsed."
  at: ^events/Warning Unhealthy
  upstream: 'probe failed: Get'
  keelson: 'probe failed: Get'
  ignore: 'probe failed: Get "[^ ]*( [^ ]*)?": [^|]*'
- kind: wording
  why: "A request cannot be made, or its reply's body not be read."
  at: ^events/Warning Unhealthy
  upstream: probe errored
  keelson: probe errored
  ignore: 'probe errored and resulted in \w+ state: [^|]*'
- {kind: wording, why: "A gRPC probe fails.", at: ^events/Warning Unhealthy, life: grpc-readiness, ignore: 'probe failed: (error: |service unhealthy|this server does not)[^|]*'}
- {kind: wording, why: "The place of the second Connection header.", at: ^handlers/, upstream: 'Connection: keep-alive', ignore: 'Connection: close\\+r\\+n'}

# Decisions. These describe how a kubelet is built; no pod can see them.
- kind: decision
  why: "Keelson keeps allocations in the pod's status and directory, so it has none of upstream's checkpoints."
  at: '^files/((actuated|allocated)_pods_state|checkpoints|(cpu|dra|memory)_manager_state)$'
  keelson: ^<absent>$
- {kind: decision, why: "Keelson records which credentials pulled an image in one file.", at: ^files/image_pulls.json$, upstream: ^<absent>$}
- kind: decision
  why: "Links to a pod's claims, which upstream keeps in memory. Running pods of earlier releases have them."
  at: ^host/pod/claims(/\w+)?$
  upstream: ^<absent>$
- kind: decision
  why: "A local volume keeps its nested mounts, as in earlier releases. As a slave it can be unmounted without unmounting those."
  at: '^(host|inside/\w+)/mounts/.*(-disk(/|$)|/disk$)'
  ignore: ', "master"'
- {kind: decision, why: "There is no Go runtime.", at: ^metrics/go_, keelson: ^<absent>$}
- kind: decision
  why: "Builds record no date or commit, and there is no Go version."
  at: ^metrics/kubernetes_build_info$
  ignore: '(build_date|git_commit|git_tree_state|go_version),'
- kind: decision
  why: "Metrics of Go libraries: API server code, the metrics registry, feature gates, work queues and client-go's transport."
  at: '^metrics/((aggregator_discovery|apiserver|cardinality_enforcement|workqueue)_\w+|(disabled|hidden|registered)_metrics_total|kubernetes_feature_enabled|rest_client_(exec_plugin|rate_limiter|transport|request_size|response_size)_\w+|cadvisor/cadvisor_version_info)$'
  keelson: ^<absent>$
- kind: decision
  why: "There is no memory manager, topology manager, queue of PLEG events or reconstruction of volumes."
  at: '^metrics/(kubelet_(memory_manager|topology_manager|evented_pleg)_\w+|kubelet_pleg_discard_events|(reconstruct|force_cleaned_failed)_volume_operation\w+)$'
  keelson: ^<absent>$
- kind: decision
  why: "Series that upstream's kubelet does not measure and exports as zero."
  at: '^metrics/cadvisor/(container_cpu_load_(d_)?average_10s|container_tasks_state|machine_nvm_\w+)$'
  keelson: ^<absent>$
- kind: decision
  why: "Keelson's own series for the steps of a pod's start, and evictions and errors from zero, so that a rate sees the first."
  at: '^metrics/kubelet_(evictions|runtime_operations_errors_total|pod_start_step_duration_seconds_\w+)$'
  upstream: ^<absent>$
- kind: decision
  why: "Keelson measures the node's disks and CSI volumes itself; upstream needs I/O accounting and the driver's support."
  at: '^metrics/(cadvisor/container_fs_(reads|writes)_bytes_total|kubelet_volume_stats_\w+)$'
  upstream: ^<absent>$
- {kind: decision, why: "Keelson goes on supporting runtimes without RuntimeConfig.", at: ^metrics/kubelet_cri_losing_support$, keelson: ^<absent>$}
