# Pods. Each sample is small and focuses on one part of the spec.
Pod:
  $focus: /spec
  spec: &pod
    containers: [&app {name: app, image: "app:1"}]
Pod/metadata:
  $focus: /metadata
  metadata:
    annotations:
      controller.kubernetes.io/pod-deletion-cost: "1"
      container.apparmor.security.beta.kubernetes.io/app: runtime/default
      seccomp.security.alpha.kubernetes.io/pod: runtime/default
  spec: *pod
Pod/container:
  $focus: /spec/containers/0
  spec:
    volumes: [{name: data}, {name: disk, persistentVolumeClaim: {claimName: a}}]
    resourceClaims: [{name: gpu, resourceClaimName: a}]
    containers:
      - <<: *app
        ports: [{name: http, containerPort: 80, hostPort: 80}]
        resources: {limits: {cpu: 1, memory: 1Gi}, requests: {cpu: 1}, claims: [{name: gpu}]}
        resizePolicy: [{resourceName: cpu, restartPolicy: NotRequired}]
        volumeMounts: [{name: data, mountPath: /data}]
        volumeDevices: [{name: disk, devicePath: /dev/a}]
Pod/env:
  $focus: /spec/containers/0/env
  spec:
    volumes: [{name: data}]
    containers:
      - <<: *app
        envFrom: [{configMapRef: {name: a}}]
        env:
          - {name: A, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
          - {name: B, valueFrom: {resourceFieldRef: {resource: limits.cpu}}}
          - {name: C, valueFrom: {secretKeyRef: {name: a, key: a}}}
          - {name: D, valueFrom: {fileKeyRef: {volumeName: data, path: a, key: a}}}
Pod/sidecar:
  $focus: /spec/initContainers/0
  spec:
    <<: *pod
    initContainers:
      - name: sidecar
        image: a
        restartPolicy: Always
        livenessProbe: {httpGet: {port: 80, httpHeaders: [{name: a, value: b}]}}
        readinessProbe: {grpc: {port: 80}}
        lifecycle: {postStart: {exec: {command: [a]}}, preStop: {sleep: {seconds: 1}}}
Pod/init:
  $focus: /spec/initContainers/0
  spec:
    <<: *pod
    initContainers:
      - name: init
        image: a
        restartPolicy: Never
        restartPolicyRules: [{action: Restart, exitCodes: {operator: In, values: [1]}}]
        securityContext: {allowPrivilegeEscalation: false, seccompProfile: {type: RuntimeDefault}, appArmorProfile: {type: Localhost, localhostProfile: a}}
Pod/host:
  $focus: /spec
  spec:
    containers: [{<<: *app, ports: [{containerPort: 80}]}]
    hostNetwork: true
    hostPID: true
    os: {name: linux}
    dnsPolicy: None
    dnsConfig: {nameservers: [192.0.2.1], searches: [_sip._tcp.a_b.example.com], options: [{name: a}]}
    hostAliases: [{ip: 192.0.2.1, hostnames: [a]}]
    imagePullSecrets: [{name: a}]
    securityContext: {sysctls: [{name: kernel.sem, value: "1"}], seccompProfile: {type: Localhost, localhostProfile: a}}
Pod/windows:
  spec:
    containers: [{<<: *app, securityContext: {runAsNonRoot: true}}]
    os: {name: windows}
    securityContext: {windowsOptions: {runAsUserName: a}}
Pod/scheduling:
  metadata: {labels: {app: a}}
  spec:
    containers: [{<<: *app, resources: {requests: {cpu: 1}}}]
    resources: {requests: {cpu: 1, memory: 1Gi}, limits: {cpu: 2, memory: 1Gi}}
    resourceClaims: [{name: gpu, resourceClaimTemplateName: a}]
    activeDeadlineSeconds: 10
    schedulingGates: [{name: a}]
    nodeSelector: {a: b}
    tolerations: [{key: a, value: b, effect: NoSchedule}]
    topologySpreadConstraints: [{maxSkew: 1, topologyKey: a, whenUnsatisfiable: DoNotSchedule, labelSelector: {matchLabels: {other: b}}, matchLabelKeys: [app]}]
Pod/affinity:
  $focus: /spec/affinity
  metadata: {labels: {app: a, other: b}}
  spec:
    <<: *pod
    schedulingGates: [{name: a}]
    affinity:
      nodeAffinity:
        requiredDuringSchedulingIgnoredDuringExecution:
          nodeSelectorTerms: [{matchExpressions: &in [{key: a, operator: In, values: [b]}], matchFields: [{key: metadata.name, operator: In, values: [a]}]}]
        preferredDuringSchedulingIgnoredDuringExecution: [{weight: 1, preference: {matchExpressions: *in}}]
      podAffinity:
        requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: a, labelSelector: {matchExpressions: *in}, matchLabelKeys: [app]}]
      podAntiAffinity:
        preferredDuringSchedulingIgnoredDuringExecution: [{weight: 1, podAffinityTerm: {topologyKey: a}}]
Pod/any-volume:
  $focus: /spec/volumes
  spec: {<<: *pod, volumes: [{name: a}]}
Pod/files:
  $focus: /spec/volumes
  spec:
    <<: *pod
    serviceAccountName: a
    volumes:
      - {name: a, configMap: {name: a, items: [{key: a, path: a}, {key: b, path: other/b}]}}
      - name: b
        projected:
          sources:
            - secret: {name: a, items: [{key: a, path: other}]}
            - downwardAPI: {items: [{path: b, fieldRef: {fieldPath: metadata.name}}]}
            - serviceAccountToken: {path: c}
Pod/certificates:
  $focus: /spec/volumes/0/projected
  spec:
    <<: *pod
    volumes:
      - name: a
        projected:
          sources:
            - clusterTrustBundle: {name: "a.example:b:c", path: a}
            - clusterTrustBundle: {signerName: a.example/b, labelSelector: {}, path: other}
            - podCertificate: {signerName: a.example/b, keyType: ED25519, keyPath: b/key, certificateChainPath: b/chain}
Pod/claims:
  $focus: /spec/volumes
  spec:
    <<: *pod
    volumes:
      - {name: a, ephemeral: {volumeClaimTemplate: {metadata: {labels: {a: b}}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}}}
      - {name: b, persistentVolumeClaim: {claimName: a}}
Pod/status:
  $focus: /status
  spec: {<<: *pod, nodeName: a, restartPolicy: Never, initContainers: [{name: init, image: a}]}
  status:
    phase: Running
    podIP: 192.0.2.1
    podIPs: [{ip: 192.0.2.1}]
    hostIP: 192.0.2.2
    hostIPs: [{ip: 192.0.2.2}]
    conditions: [{type: Ready, status: "True"}]
    initContainerStatuses: [{name: init, state: {terminated: {exitCode: 0}}}]
    containerStatuses: [{name: app, ready: true, state: {running: {}}}]
