# The lives that show upstream's bugs in deviations.yaml. README.md describes the format.
broken-log: {add: {app: {behaviour: {log: ["nonsense\n"]}}, pod: {logQueries: [tailLines=1]}}}
deleted-before-start: {features: [finalizer, cannot-start app]}
edit-while-mounting:
  features: [deadline, cannot-mount app]
  steps: [{do: patch, body: {spec: {activeDeadlineSeconds: 9000}}}]
ended-pod: {add: &never {pod: {spec: {restartPolicy: Never}}}, steps: [&exit {do: exit, container: app, code: 0}]}
header-spaces:
  features: [http2-readiness app]
  add: {app: {container: {readinessProbe: {httpGet: {httpHeaders: [{name: x-lower, value: " padded "}]}}}}}
hook-fallback:
  add: {app: {container: {lifecycle: {postStart: {httpGet: {port: $PostStartPort, scheme: HTTPS}}}}}}
image-sub-path:
  features: [empty-dir, image-volume app]
  add: {app: {container: {volumeMounts: [{name: scratch, mountPath: /part, subPath: a}]}}}
left-pending: {features: [second, cannot-start app], add: *never, steps: [&kill {do: killSandbox}]}
left-running: {features: [second, restarts-always second], add: *never, steps: [*kill]}
limited-sidecar:
  features: [sidecar, setup, resources app, resources sidecar]
  add: {app: &limited {container: {resources: {limits: {cpu: 500m}}}}, sidecar: *limited}
overhead-quota:
  features: [runtime-class, resources app]
  steps: [&more-cpu {do: patch, subresource: /resize, body: {spec: {containers: [{name: app, resources: {requests: {cpu: 7m}}}]}}}]
pod-limit:
  features: [resources app, pod-resources]
  add: {pod: {spec: {resources: {limits: {cpu: "2", memory: 256Mi}}}}, app: *limited}
probe-grace:
  features: [liveness app]
  add: {pod: {spec: {restartPolicy: Never}}, app: {container: {livenessProbe: {terminationGracePeriodSeconds: 2}}}}
  steps: [&dies {do: toggle, container: app, probe: Liveness}]
query-quote: {features: [http-readiness app], add: {app: {container: {readinessProbe: {httpGet: {path: '/?a="b"'}}}}}}
query-space: {features: [http-readiness app], add: {app: {container: {readinessProbe: {httpGet: {path: '/?q=a b'}}}}}}
refresh-while-mounting:
  features: [objects, config-map, config-map-mount app, cannot-mount app]
  steps: [{do: edit, path: configmaps/settings, body: {data: {a: changed}}}]
rejected-pod: {features: [rejected], add: {pod: {logQueries: [""]}}}
replaced-sandbox:
  features: [restart-rules app, liveness app]
  add: {app: {container: {restartPolicyRules: [{action: Restart, exitCodes: {operator: In, values: [0]}}]}}}
  steps: [*dies]
resize-while-waiting:
  features: [second, resources app, cannot-start app]
  steps: [*more-cpu, {do: exit, container: second, code: 0}]
rounded-limit:
  features: [resources app]
  add: {app: {container: {resources: {limits: {memory: 100M}}}}}
  steps: [{do: patch, subresource: /resize, body: {spec: {containers: [{name: app, resources: {requests: {memory: 24Mi}}}]}}}]
sidecar-port: {features: [sidecar, sidecar-port sidecar]}
skipped-init: {features: [init, setup], steps: [*kill]}
started-again: {features: [second, restart-rules app], steps: [*exit, *kill]}
sysctl-name: {add: {pod: {spec: {securityContext: {sysctls: [{name: net/ipv4/tcp_syncookies, value: "0"}]}}}}, steps: [*exit]}
