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
  why: "After its restart upstream reports the containers of a rejected pod as killed."
  at: '^status/(condition|(initC|c)ontainerStatuses|hostIP|podIP)'
  keelson: ^<absent>$
  life: 'rejected.*; restart.*; Failed$'
- kind: bug
  why: "Upstream leaves the old reason in the conditions of a pod that is deleted before it starts."
  at: '^status/conditions/(Containers)?Ready/(reason|message)$'
  upstream: '^(ContainersNotReady|containers with unready status: .*)$'
  keelson: '^(PodFailed|<absent>)$'
  life: '; deletion; Failed$'
- {kind: bug, why: "Upstream's pod directory is open to others if a volume is set up before it.", at: '^host/pod/(\.|volumes|plugins)$', upstream: '^40755 0:0$', keelson: '^40750 0:0$'}
- {kind: bug, why: "Upstream's source records a hook's fallback to HTTP, but no event arrives.", at: ^events/Warning LifecycleHTTPFallback$, upstream: ^<absent>$}

# Wording
- {kind: wording, why: "An option that is not a number.", at: '^logs/.*=many$', upstream: '^400 ', keelson: '^400 unable to decode'}
- kind: wording
  why: "A sidecar is stopped for a change or a failed probe."
  at: '^events/Normal Killing spec.initContainers'
  ignore: '(Init c|C)ontainer (sidecar|proxy) |, will be restarted|Stopping container (sidecar|proxy)| \| '
- {kind: wording, why: "The order of keys in resize events.", at: ^events/Normal ResizeCompleted, upstream: '^Pod resize completed: ', keelson: '^Pod resize completed: '}
- {kind: wording, why: "A request cannot be sent or its reply not be parsed.", at: ^events/Warning Unhealthy, ignore: '(probe failed: Get "[^ ]*( [^ ]*)?"|probe errored and resulted in \w+ state): [^|]*'}
- {kind: wording, why: "A gRPC probe fails.", at: ^events/Warning Unhealthy, life: grpc-readiness, ignore: 'probe failed: (error: |service unhealthy|this server does not)[^|]*'}
- {kind: wording, why: "The place of the second Connection header.", at: ^handlers/, upstream: 'Connection: keep-alive', ignore: 'Connection: close\\+r\\+n'}

# Gaps
- {kind: gap, why: "HTTPS probes do not offer HTTP/2.", at: ^handlers/\w+ Readiness, ignore: 'TLS None \[[^\]]*\]'}
- kind: gap
  why: "A header line without a colon passes a probe, and the version HTTP/2.0 in a text reply fails it."
  at: '^(events/Warning Unhealthy|status/(conditions/(Containers)?Ready/|\w+Statuses/\w+/ready$))'
  life: 'no colon|HTTP/2\.0'
- kind: gap
  why: "Ended instances and their logs are removed later than upstream removes them."
  at: '^host/(logs/\w+/\d+\.log|logLinks/.*)$'
  upstream: ^<absent>$
  life: 'init-fails|"do":"(exit|killSandbox|toggle|patch)"|post-start|startup'
- {kind: gap, why: "Logs of ended instances can be read for longer.", at: ^logs/, upstream: '^200 unable to retrieve container logs', keelson: '^200 '}
- kind: gap
  why: "The kubelet's own state files differ."
  at: '^files/((actuated|allocated)_pods_state|checkpoints|(cpu|dra|memory)_manager_state|image_pulls.json)$'
  ignore: '^(100600|40700) 0:0$'
- {kind: gap, why: "Plugin directories are closed to other users.", at: '^files/(device-plugins|plugins_registry)$', ignore: '^4075[05]'}
- {kind: gap, why: "Metrics that Keelson does not export.", at: ^metrics/, keelson: ^<absent>$}
- {kind: gap, why: "The build information lacks some labels.", at: ^metrics/kubernetes_build_info$, ignore: '(build_date|git_commit|git_tree_state|go_version),'}
- kind: gap
  why: "Metrics that the reference binary lacks, or has not exported by the end of a run."
  at: '^metrics/(cadvisor/|resource/|kubelet_(evictions|pod_start_step_duration_seconds_\w+|terminated_containers_total|volume_stats_\w+)$)'
  upstream: ^<absent>$
- kind: gap
  why: "The NODE user namespace mode is left out: containerd would refuse it in sandboxes of earlier releases."
  at: '^calls/.*/namespace_options(/userns_options/mode)?$'
  ignore: '^(2|\{\})$'
- {kind: gap, why: "The status lacks stopSignal, an alpha field.", at: '^status/.*/stopSignal$', keelson: ^<absent>$}
- {kind: gap, why: "A pod that waits for its volumes has no cgroup yet.", at: ^host/cgroup, keelson: '^(<absent>|\{\})$', life: 'missing-object|cannot-start'}
- kind: gap
  why: "Nested mount points are made with the container, not with the volume."
  at: '^host/pod/volumes/kubernetes.io~configmap/config/keys$'
  keelson: ^<absent>$
  life: 'missing-object|cannot-start|init-fails'
- {kind: gap, why: "A pod's directory has extra links to its claims.", at: ^host/pod/claims(/|$), upstream: ^<absent>$}
