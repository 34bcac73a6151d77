# The features that lives are made of, in the order in which they are applied. README.md describes the format.

# Containers
- name: app
  chance: 100
  add:
    pod: {kind: Pod}
    metadata: {name: {$any: [pod, pod, pod, a.pod-whose-name-is-longer-than-a-host-name-may-be-by-a-few--letters]}}
    spec: {nodeName: node, containers: [{name: app}], restartPolicy: {$any: [Always, Always, OnFailure, Never]}}
    steps: [{do: nothing}]
    deletion: {gracePeriodSeconds: {$any: [null, null, 20]}}
- {name: second, chance: 30, add: {spec: {containers: [{name: second}]}}}
- {name: init, chance: 25, add: {spec: {initContainers: [{name: init}]}}}
- {name: sidecar, chance: 20, add: {spec: {initContainers: [{name: sidecar, restartPolicy: Always}]}}}
- {name: proxy, chance: 30, with: [sidecar], add: {spec: {initContainers: [{name: proxy, restartPolicy: Always}]}}}
- {name: setup, chance: 8, add: {spec: {initContainers: [{name: setup}]}}}
- name: command
  chance: 100
  each: &all [app, second, sidecar, proxy, init, setup]
  add:
    container:
      image: keelson.local/web:1
      command: [sh, -c, "trap 'exit 0' USR1 TERM; trap 'exit 1' USR2; trap 'exit 42' HUP; echo one; echo two; echo three; sleep 86400 & wait"]
    behaviour: {onTerm: 0}
- name: exits
  chance: 100
  each: &long [app, second, sidecar, proxy]
  add: {steps: [{do: exit, container: $C, code: {$any: [0, 1]}}, {do: exit, container: $C, code: {$any: [0, 1, 42, 137]}}]}
- {name: init-fails, chance: 20, each: [init, setup], add: {behaviour: {exits: {$any: [[1], [42]]}}}}
- {name: exit-code-on-term, chance: 30, each: *long, runtime: scripted, add: {behaviour: {onTerm: 143}}}
- {name: short-grace, chance: 15, add: {spec: {terminationGracePeriodSeconds: {$any: [1, 2]}}, deletion: {gracePeriodSeconds: 2}}}
- {name: abrupt-deletion, chance: 15, without: [short-grace], add: {deletion: {gracePeriodSeconds: {$any: [0, 1]}}}}
- {name: long-grace, chance: 15, without: [short-grace], add: {spec: {terminationGracePeriodSeconds: 60}}}
- {name: ignores-term, chance: 50, each: [app, second], with: [short-grace], runtime: scripted, add: {behaviour: {onTerm: 137}}}
- name: restart-rules
  chance: 10
  each: [app, second]
  add:
    container:
      restartPolicy: {$any: [Never, OnFailure]}
      restartPolicyRules: {$any: [null, [{action: Restart, exitCodes: {operator: {$any: [In, NotIn]}, values: [42, 0]}}]]}
- {name: restarts-always, chance: 5, each: [second], without: [restart-rules], add: {container: {restartPolicy: Always}}}
- name: termination-message
  chance: 25
  each: *all
  add:
    container:
      terminationMessagePath: {$any: [null, /tmp/last-words]}
      terminationMessagePolicy: {$any: [File, FallbackToLogsOnError, FallbackToLogsOnError]}
    behaviour: {message: {$any: ["", "", "done\n", "start {pad 5000} end"]}}
- name: process
  chance: 20
  each: *all
  add:
    container:
      args: {$any: [null, [name, "$(PLAIN)", "$$(PLAIN)", "$(MISSING)", "$(", "$(KUBERNETES_SERVICE_HOST)", ""]]}
      workingDir: {$any: [null, /tmp]}
      stdin: {$any: [null, true]}
      stdinOnce: {$any: [null, true]}
- {name: terminal, chance: 5, each: *all, runtime: scripted, add: {container: {tty: true}}}
- {name: stop-signal, chance: 5, each: [app], runtime: scripted, add: {spec: {os: {name: linux}}, container: {lifecycle: {stopSignal: SIGUSR1}}}}

# The pod
- name: metadata
  chance: 40
  add:
    metadata: {labels: {app: web, example.test/tier: ""}, annotations: {note: "two\nlines \"quoted\" \u00e9\u001b"}}
    steps: [{do: patch, body: {metadata: {labels: {app: changed}, annotations: {added: "1"}}}}]
- {name: finalizer, chance: 40, add: {metadata: {finalizers: [example.test/hold]}}}
- {name: host-network, chance: 8, add: {spec: {hostNetwork: true}}}
- {name: host-namespaces, chance: 8, runtime: scripted, add: {spec: {hostPID: {$any: [true, false]}, hostIPC: {$any: [true, false]}}}}
- {name: shared-processes, chance: 8, without: [host-namespaces], add: {spec: {shareProcessNamespace: true}}}
- {name: user-namespace, chance: 5, runtime: scripted, without: [host-network, host-namespaces], add: {spec: {hostUsers: false}}}
- name: hostname
  chance: 25
  add:
    spec:
      $any:
        - {hostname: {$any: [null, web]}, subdomain: {$any: [null, sub]}}
        - {hostname: web, subdomain: {$any: [null, sub, sub]}, setHostnameAsFQDN: true}
- {name: hostname-override, chance: 5, without: [hostname, host-network], add: {spec: {hostnameOverride: other.example.test, subdomain: {$any: [null, sub]}}}}
- {name: host-aliases, chance: 15, add: {spec: {hostAliases: {$some: [{ip: 192.0.2.1, hostnames: [a.test, b.test]}, {ip: "2001:db8::1", hostnames: [c]}, {ip: 192.0.2.2}]}}}}
- name: dns
  chance: 30
  add:
    spec:
      dnsPolicy: {$any: [ClusterFirst, ClusterFirstWithHostNet, Default, None]}
      dnsConfig:
        nameservers: {$some: [192.0.2.53, 192.0.2.54, 10.96.0.10]}
        searches: {$any: [null, {$some: [a.test, host.test, b.test., cluster.local]}]}
        options: {$any: [null, {$some: [{name: ndots, value: "2"}, {name: edns0}, {name: timeout, value: ""}, {name: rotate}]}]}
- name: services
  chance: 15
  add:
    spec: {enableServiceLinks: {$any: [null, true, false]}}
    objects:
      - kind: Service
        metadata: {name: {$any: [my-db, kubernetes]}}
        spec: {clusterIP: {$any: [$SERVICE, $SERVICE, None]}, ports: {$some: [{name: sql-main, port: 5432}, {name: dns, port: 53, protocol: UDP}]}}
- name: ports
  chance: 20
  each: [app]
  without: [host-network]
  add:
    container:
      ports: {$some: [{containerPort: 80, name: web}, {containerPort: 80}, {containerPort: 53, protocol: UDP, hostPort: $HOSTPORT}, {containerPort: 81, hostPort: $HOSTPORT, hostIP: 127.0.0.1}, {containerPort: 9, protocol: SCTP}]}
- {name: sidecar-port, chance: 20, each: [sidecar, init], without: [host-network], add: {container: {ports: [{containerPort: 90, name: $C}]}}}
- name: readiness-gate
  chance: 10
  add:
    spec: {readinessGates: [{conditionType: example.test/gate}]}
    steps: [{do: patch, subresource: /status, body: {status: {conditions: [{type: example.test/gate, status: {$any: ["True", "True", "False"]}}]}}}]
- {name: runtime-class, chance: 8, add: {spec: {runtimeClassName: heavy}}}
- {name: priority, chance: 6, add: {spec: {priorityClassName: {$any: [system-node-critical, system-cluster-critical]}}}}
- {name: deadline, chance: 8, add: {spec: {activeDeadlineSeconds: 10000}, steps: [{do: patch, body: {spec: {activeDeadlineSeconds: 1}}}]}}
# In a new sandbox, 1.34 can skip the sidecars, and the two lives diverge for good.
- {name: sandbox-dies, chance: 20, without: [shared-processes, sidecar], add: {steps: [{do: killSandbox}]}}
- name: debug-container
  chance: 10
  add:
    steps:
      - do: patch
        subresource: /ephemeralcontainers
        body:
          spec:
            ephemeralContainers:
              - {name: debug, image: "keelson.local/web:1", imagePullPolicy: Never, command: [sh, -c], args: ["trap 'exit 0' TERM; sleep 86400 & wait"], workingDir: /tmp,
                 env: [{name: A, value: b}], stdin: true, stdinOnce: true, tty: false, securityContext: {runAsUser: 7},
                 targetContainerName: {$any: [null, app]}, terminationMessagePath: /tmp/end, terminationMessagePolicy: File}
- name: rejected
  chance: 3
  # Upstream would fail the pod a second time at its deadline.
  without: [stop-signal, priority, deadline]
  add:
    spec:
      $any:
        - {nodeSelector: {disk: none}}
        - {affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [{matchExpressions: [{key: disk, operator: In, values: [none]}]}]}}}}
        - {securityContext: {sysctls: [{name: vm.swappiness, value: "1"}]}}

# Resources
- {name: guaranteed, chance: 10, runtime: scripted, add: {}}
- {name: equal-limits, chance: 100, each: *all, with: [guaranteed], add: {container: {resources: {limits: {cpu: {$any: [5m, 12m]}, memory: 32Mi}}}}}
- name: resources
  chance: 35
  each: *all
  without: [guaranteed]
  add:
    container:
      resources:
        requests: {cpu: {$any: [1m, 4m, "0"]}, memory: {$any: [16Mi, 20M]}, ephemeral-storage: {$any: [null, 1Mi]}}
        limits: {cpu: {$any: [null, 500m, "1.5"]}, memory: {$any: [null, 64Mi, 100M]}}
- name: pod-resources
  chance: 8
  without: [guaranteed]
  add: {spec: {resources: {requests: {cpu: 25m, memory: 128Mi}, limits: {cpu: {$any: [null, "2"]}, memory: {$any: [null, 256Mi]}}}}}
- name: resize
  chance: 50
  each: [app, sidecar]
  with: [resources]
  without: [pod-resources]
  add:
    steps:
      - do: patch
        subresource: /resize
        body: {spec: {containers: [{name: app, resources: {$any: [{requests: {cpu: 7m}}, {requests: {memory: 24Mi}}, {limits: {cpu: 700m}}]}}]}}
- name: resize-restarts
  chance: 30
  each: [app]
  with: [resize]
  without: [restart-rules]
  add: {spec: {restartPolicy: Always}, container: {resizePolicy: [{resourceName: {$any: [cpu, memory]}, restartPolicy: RestartContainer}]}}

# Security
- name: pod-security
  chance: 35
  add:
    spec:
      securityContext:
        runAsUser: {$any: [null, 0, 1000]}
        fsGroup: {$any: [null, 2000, 2000]}
        fsGroupChangePolicy: {$any: [null, Always, OnRootMismatch]}
        supplementalGroups: {$any: [null, [3000], [2000, 5, 5]]}
        seccompProfile: &seccomp {$any: [null, null, {type: RuntimeDefault}, {type: Unconfined}, {type: Localhost, localhostProfile: allow.json}]}
- {name: pod-group, chance: 8, add: {spec: {securityContext: {runAsUser: 1001, runAsGroup: 1002, runAsNonRoot: {$any: [null, false]}}}}}
- name: pod-labelling
  chance: 8
  runtime: scripted
  add:
    spec:
      securityContext:
        supplementalGroupsPolicy: {$any: [Merge, Strict]}
        seLinuxOptions: {$any: [null, {user: u, role: r, type: t, level: "s0:c1"}]}
        appArmorProfile: {$any: [null, {type: Unconfined}]}
- name: sysctls
  chance: 8
  without: [host-network, host-namespaces]
  add: {spec: {securityContext: {sysctls: {$some: [{name: kernel.shm_rmid_forced, value: "1"}, {name: net/ipv4/tcp_syncookies, value: "0"}, {name: net.core.somaxconn, value: "99"}]}}}}
- name: container-security
  chance: 25
  each: *all
  add:
    container:
      securityContext:
        $any:
          - {runAsUser: 1003, runAsGroup: {$any: [null, 0, 1004]}, runAsNonRoot: {$any: [null, true]}, readOnlyRootFilesystem: {$any: [null, true]}}
          - {capabilities: {add: {$any: [null, [NET_ADMIN]]}, drop: {$any: [null, [ALL], [CHOWN]]}}, allowPrivilegeEscalation: {$any: [null, true, false]}}
          - {seccompProfile: *seccomp, procMount: Default}
- name: privileged
  chance: 6
  each: *all
  runtime: scripted
  without: [container-security]
  add: {container: {securityContext: {privileged: true, seccompProfile: *seccomp, seLinuxOptions: {$any: [null, {level: s0}]}, appArmorProfile: {$any: [null, {type: Unconfined}]}}}}
- {name: unmasked, chance: 50, each: [app], with: [user-namespace], add: {container: {securityContext: {procMount: Unmasked}}}}

# Images
- {name: image-user, chance: 8, each: *all, runtime: scripted, add: {container: {image: {$any: ["keelson.local/named:1", "keelson.local/numeric:1"]}}}}
- name: pulled
  chance: 12
  each: [app, init]
  runtime: scripted
  add: {container: {image: {$any: ["registry.test/$NS/$C:1", "registry.test/$NS/$C"]}, imagePullPolicy: {$any: [null, Always, IfNotPresent]}}}
- name: pull-secret
  chance: 50
  each: [app]
  with: [pulled]
  add:
    spec: {imagePullSecrets: {$some: [{name: login}, {name: absent}]}}
    objects:
      - kind: Secret
        metadata: {name: login}
        type: kubernetes.io/dockerconfigjson
        stringData:
          .dockerconfigjson:
            $any:
              - '{"auths": {"registry.test": {"username": "user", "password": "word"}}}'
              - '{"auths": {"https://registry.test/v2/": {"auth": "dXNlcjp3b3Jk"}}}'
              - '{"auths": {"*.test": {"auth": "dXNlcjp3b3Jk"}, "other.example": {"auth": "YTpi"}}}'
- name: image-edit
  chance: 15
  each: [app]
  runtime: scripted
  add: {steps: [{do: patch, body: {spec: {containers: [{name: app, image: "keelson.local/web:2"}]}}}]}
- name: sidecar-image-edit
  chance: 25
  with: [sidecar]
  runtime: scripted
  add: {steps: [{do: patch, body: {spec: {initContainers: [{name: sidecar, image: "keelson.local/web:2"}]}}}]}

# Environment and volumes
- name: objects
  chance: 55
  add:
    objects:
      - {kind: ConfigMap, metadata: {name: settings}, data: {a: one, b.conf: "two\n", 1st-key: "$(PLAIN)", empty: ""}, binaryData: {bin: AAH/}}
      - {kind: Secret, metadata: {name: keys}, stringData: {a: secret, tls.key: "line\nline\n"}}
      - {kind: ServiceAccount, metadata: {name: robot}}
    spec: {serviceAccountName: robot}
- name: object-edits
  chance: 50
  with: [objects]
  add: {steps: [{do: edit, path: configmaps/settings, body: {data: {a: changed, new: key}}}, {do: edit, path: secrets/keys, body: {stringData: {a: rotated}}}]}
- name: variables
  chance: 35
  each: *all
  add:
    container:
      env:
        $some:
          - {name: PLAIN, value: plain}
          - {name: PLAIN, value: "again $(PLAIN)"}
          - {name: REFERS, value: "$(PLAIN) $$(PLAIN) $(KUBERNETES_PORT) $(NOT) $"}
          - {name: KUBERNETES_SERVICE_HOST, value: own}
          - {name: "odd name.1"}
          - {name: FIELD, valueFrom: {fieldRef: {apiVersion: v1, fieldPath: {$any: [metadata.name, metadata.namespace, metadata.uid, "metadata.labels['app']", "metadata.annotations['note']", "metadata.annotations['kubernetes.io/config.source']"]}}}}
          - {name: PLACE, valueFrom: {fieldRef: {fieldPath: {$any: [spec.nodeName, spec.serviceAccountName, status.hostIP, status.hostIPs, status.podIP, status.podIPs]}}}}
          - {name: CPU, valueFrom: {resourceFieldRef: {resource: {$any: [limits.cpu, requests.cpu]}, divisor: {$any: [null, 1m]}, containerName: {$any: [null, app]}}}}
          - {name: BYTES, valueFrom: {resourceFieldRef: {resource: {$any: [limits.memory, requests.memory, requests.ephemeral-storage, limits.ephemeral-storage]}, divisor: {$any: [null, 1Mi, 1k]}}}}
          - {name: OPTIONAL, valueFrom: {$any: [{configMapKeyRef: {name: absent, key: a, optional: true}}, {secretKeyRef: {name: absent, key: a, optional: true}}]}}
- name: object-variables
  chance: 40
  each: *all
  with: [objects]
  add:
    container:
      env: {$some: [{name: a, valueFrom: {configMapKeyRef: {name: settings, key: {$any: [a, 1st-key, empty]}}}}, {name: KEY, valueFrom: {secretKeyRef: {name: keys, key: tls.key}}}, {name: BIN, valueFrom: {configMapKeyRef: {name: settings, key: bin, optional: true}}}]}
      envFrom: {$any: [null, {$some: [{configMapRef: {name: settings}, prefix: {$any: [null, P_]}}, {secretRef: {name: keys}}, {configMapRef: {name: absent, optional: true}}, {secretRef: {name: absent, optional: true}}]}]}
- name: config-map
  chance: 50
  with: [objects]
  add:
    spec:
      volumes:
        - name: config
          configMap: {name: settings, defaultMode: &mode {$any: [null, null, 256, 448, 511]}, items: &items {$any: [null, null, [{key: a, path: a, mode: *mode}, {key: a, path: deep/er/a}]]}}
- name: config-map-mount
  chance: 80
  each: *all
  with: [config-map]
  add: {container: {volumeMounts: {$some: [{name: config, mountPath: /etc/app}, {name: config, mountPath: /etc/one, subPath: a}, {name: config, mountPath: /etc/again/, readOnly: true}]}}}
- {name: secret, chance: 35, with: [objects], add: {spec: {volumes: [{name: secret, secret: {secretName: keys, defaultMode: *mode, items: *items}}]}}}
- {name: secret-mount, chance: 80, each: *all, with: [secret], add: {container: {volumeMounts: [{name: secret, mountPath: {$any: [/secret, /etc/app/keys]}}]}}}
- name: projected
  chance: 30
  with: [objects]
  add:
    spec:
      volumes:
        - name: projected
          projected:
            defaultMode: *mode
            sources:
              $some:
                - {configMap: {name: settings, items: [{key: a, path: map/a, mode: *mode}, {key: none, path: none}], optional: true}}
                - {secret: {name: keys, items: {$any: [null, [{key: a, path: key}]]}}}
                - {secret: {name: absent, optional: true}}
                - {downwardAPI: {items: [{path: name, fieldRef: {fieldPath: metadata.name}}]}}
                - {serviceAccountToken: {path: token, audience: {$any: [null, vault]}, expirationSeconds: {$any: [null, 7200]}}}
- {name: projected-mount, chance: 80, each: *all, with: [projected], add: {container: {volumeMounts: [{name: projected, mountPath: /projected}]}}}
- name: downward
  chance: 15
  each: [app]
  add:
    container: {volumeMounts: [{name: downward, mountPath: /downward}]}
    spec:
      volumes:
        - name: downward
          downwardAPI:
            defaultMode: *mode
            items:
              $some:
                - {path: labels, fieldRef: {fieldPath: metadata.labels}, mode: *mode}
                - {path: meta/annotations, fieldRef: {fieldPath: metadata.annotations}}
                - {path: uid, fieldRef: {fieldPath: metadata.uid}}
                - {path: cpu, resourceFieldRef: {containerName: app, resource: {$any: [limits.cpu, requests.cpu]}, divisor: 1m}}
- name: optional-volume
  chance: 8
  each: [app]
  add:
    container: {volumeMounts: [{name: optional, mountPath: /optional}]}
    spec: {volumes: [{$any: [{name: optional, configMap: {name: absent, optional: true}}, {name: optional, secret: {secretName: absent, optional: true}}]}]}
- {name: empty-dir, chance: 30, add: {spec: {volumes: [{name: scratch, emptyDir: {medium: {$any: [null, Memory]}, sizeLimit: {$any: [null, 8Mi]}}}]}}}
- name: empty-dir-mount
  chance: 80
  each: *all
  with: [empty-dir]
  add:
    container:
      env: [{name: PART, value: by-$C}]
      volumeMounts: {$some: [{name: scratch, mountPath: /scratch, readOnly: {$any: [null, true]}}, {name: scratch, mountPath: /part, subPath: a/b}, {name: scratch, mountPath: /expr, subPathExpr: "logs/$(PART)"}, {name: scratch, mountPath: relative}]}
- name: host-path
  chance: 15
  each: [app]
  add:
    prepare: [mkdir dir, echo text > file]
    container: {volumeMounts: [{name: host, mountPath: /host, readOnly: {$any: [null, true]}, mountPropagation: {$any: [null, None, HostToContainer]}}]}
    spec:
      volumes:
        - name: host
          hostPath: {$any: [{path: $DIR/dir, type: {$any: [null, Directory]}}, {path: $DIR/file, type: File}, {path: $DIR/new/dir, type: DirectoryOrCreate}, {path: $DIR/new, type: FileOrCreate}]}
- {name: own-hosts-file, chance: 3, each: [app], add: {prepare: [echo own > hosts], container: {volumeMounts: [{name: hosts, mountPath: /etc/hosts}]}, spec: {volumes: [{name: hosts, hostPath: {path: $DIR/hosts}}]}}}
- name: recursive-read-only
  chance: 20
  each: [app]
  with: [empty-dir]
  runtime: scripted
  add: {container: {volumeMounts: [{name: scratch, mountPath: /frozen, readOnly: true, recursiveReadOnly: {$any: [Enabled, IfPossible, Disabled]}}]}}
- name: env-file
  chance: 15
  each: [init]
  add: {container: {volumeMounts: [{name: files, mountPath: /files}]}, spec: {volumes: [{name: files, emptyDir: {}}]}, behaviour: {files: {env: "# comment\nA=one\n"}}}
- name: env-file-use
  chance: 100
  each: [app]
  with: [env-file init]
  add: {container: {env: [{name: FROM_FILE, valueFrom: {fileKeyRef: {volumeName: files, path: env, key: {$any: [A, B]}, optional: true}}}]}}
- name: image-volume
  chance: 4
  each: [app]
  runtime: scripted
  add:
    container: {volumeMounts: [{name: model, mountPath: /model, subPath: {$any: [null, bin]}}]}
    spec: {volumes: [{name: model, image: {reference: "keelson.local/web:2", pullPolicy: {$any: [IfNotPresent, Never]}}}]}
- name: inline-csi
  chance: 20
  each: [app]
  with: [objects]
  add:
    container: {volumeMounts: [{name: inline, mountPath: /inline}]}
    spec:
      volumes:
        - name: inline
          csi: {driver: &driver {$any: [staged.csi.test, direct.csi.test]}, fsType: {$any: [null, ext4]}, readOnly: {$any: [null, true]}, volumeAttributes: {$any: [null, {size: small}]}, nodePublishSecretRef: {$any: [null, {name: keys}]}}
- name: claim
  chance: 25
  each: [app]
  with: [objects]
  add:
    container: {volumeMounts: [{name: data, mountPath: /data, subPath: {$any: [null, null, part]}}]}
    spec: {volumes: [{name: data, persistentVolumeClaim: {claimName: data, readOnly: {$any: [null, null, false]}}}]}
    objects:
      - kind: PersistentVolumeClaim
        metadata: {name: data}
        spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}, volumeName: $NS}
        status: {phase: Bound, capacity: {storage: 1Gi}}
      - kind: PersistentVolume
        metadata: {name: $NS, annotations: {$any: [null, null, {pv.beta.kubernetes.io/gid: "4000"}]}}
        spec:
          capacity: {storage: 1Gi}
          accessModes: {$any: [[ReadWriteOnce], [ReadWriteMany], [ReadWriteOncePod], [ReadOnlyMany, ReadWriteOnce]]}
          claimRef: {namespace: $NS, name: data}
          mountOptions: {$any: [null, [noatime]]}
          csi: {driver: *driver, volumeHandle: $NS-data, fsType: {$any: [null, ext4]}, volumeAttributes: {$any: [null, {tier: fast}]},
                nodeStageSecretRef: &reference {$any: [null, {namespace: $NS, name: keys}]}, nodePublishSecretRef: *reference}
- name: local-claim
  chance: 10
  each: [app]
  add:
    prepare: [mkdir disk, echo data > disk/stored]
    container: {volumeMounts: [{name: disk, mountPath: /disk, readOnly: {$any: [null, true]}, subPath: {$any: [null, null, part]}}]}
    spec: {volumes: [{name: disk, persistentVolumeClaim: {claimName: disk, readOnly: {$any: [null, null, false]}}}]}
    objects:
      - kind: PersistentVolumeClaim
        metadata: {name: disk}
        spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}, volumeName: $NS-disk}
        status: {phase: Bound, capacity: {storage: 1Gi}}
      - kind: PersistentVolume
        metadata: {name: $NS-disk}
        spec:
          capacity: {storage: 1Gi}
          accessModes: [ReadWriteOnce]
          claimRef: {namespace: $NS, name: disk}
          local: {path: $DIR/disk}
          nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [node]}]}]}}
- {name: unused-volume, chance: 5, add: {spec: {volumes: [{$any: [{name: unused, emptyDir: {}}, {name: unused, configMap: {name: absent}}]}]}}}

# Probes and hooks. The recorder answers them; a command's first word names its handler.
- name: http-readiness
  chance: 25
  each: [app, second, sidecar]
  without: [host-network]
  add:
    tls: &tls {$any: [null, plain, plain, expired, ed25519, p384, p521, tls12, client-auth]}
    steps: [&unready {do: toggle, container: $C, probe: Readiness}]
    container:
      ports: [{name: ready-$C, containerPort: $ReadinessPort}]
      readinessProbe:
        periodSeconds: 1
        timeoutSeconds: 3600
        failureThreshold: {$any: [1, 2]}
        successThreshold: {$any: [1, 2]}
        httpGet:
          host: $HOST
          port: {$any: [$ReadinessPort, ready-$C]}
          scheme: {$any: [HTTP, HTTP, HTTPS]}
          path: &path {$any: [null, /healthz, healthz, "/a b/\u00e9?q=a b&r=%2F", "/100%", "//double", "/x/../y#part", "/a%23b#[c] %41!", "/a#100%", "/a\tb?c", "http://other/path?x", "?only", "/a%2Fb[1]|^", "/semi;colon?a=\"b\""]}
          httpHeaders: &headers
            $any:
              - null
              - $some:
                  - {name: Host, value: site.test}
                  - {name: accept, value: {$any: ["", text/plain]}}
                  - {name: User-Agent, value: {$any: ["", custom]}}
                  - {name: x-lower, value: " padded "}
                  - {name: X-Lower, value: twice}
                  - {name: Authorization, value: Bearer abc}
                  - {name: Accept-Encoding, value: identity}
                  - {name: Connection, value: keep-alive}
                  - {name: Content-Length, value: "0"}
- name: unusual-reply
  chance: 70
  each: [app, second, sidecar]
  with: [http-readiness]
  add:
    behaviour:
      replies:
        Readiness:
          $any:
            - "HTTP/1.0 200 OK\r\n\r\nuntil the end"
            - "HTTP/1.1 204 No Content\r\n\r\n"
            - "HTTP/1.1 200\r\n\r\n"
            - "HTTP/1.1 200 OK\nContent-Length: 0\n\n"
            - "HTTP/1.1 200 OK\r\nX: a\r\n b\r\nContent-Length: 0\r\n\r\n"
            - "HTTP/1.1 200 OK\r\nX Y: a\r\n\r\n"
            - "HTTP/1.1 200 OK\r\nno colon\r\n\r\n"
            - "HTTP/1.1 200 OK\r\nX: {pad 100000}\r\n\r\n"
            - "HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nshort"
            - "HTTP/1.1 200 OK\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\nab"
            - "HTTP/1.1 200 OK\r\nContent-Length: 20000\r\n\r\n{pad 20000}"
            - "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n"
            - "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nbroken\r\n"
            - "HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip\r\n\r\n"
            - "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\n\r\n"
            - "HTTP/1.1 101 Switching Protocols\r\n\r\n"
            - "HTTP/1.1 399 Odd\r\n\r\nbody"
            - "HTTP/1.1 304 Not Modified\r\n\r\n"
            - "HTTP/1.1 302 Found\r\n\r\n"
            - "HTTP/1.1 302 Found\r\nLocation: /moved?a=b\r\n\r\n"
            - "HTTP/1.1 308 Permanent Redirect\r\nLocation: /loop\r\n\r\n"
            - "HTTP/1.1 301 Moved\r\nLocation: http://192.0.2.1/moved\r\n\r\nelsewhere"
            - "HTTP/1.1 404 Not Found\r\n\r\nmissing"
            - "HTTP/1.1 999 Odd\r\n\r\n"
            - "HTTP/2.0 200 OK\r\n\r\n"
            - "200 OK\r\n\r\n"
            - ""
- name: other-readiness
  chance: 12
  each: [app, second, sidecar]
  without: [http-readiness, host-network]
  add:
    steps: [*unready]
    container:
      readinessProbe:
        $any:
          - {periodSeconds: 1, timeoutSeconds: 3600, failureThreshold: 1, exec: {command: [Readiness, {$any: [plain, plain, long, error, timeout]}, "$(PLAIN)"]}}
          - {periodSeconds: 2, timeoutSeconds: 3600, initialDelaySeconds: 1, tcpSocket: {host: $HOST, port: {$any: [$ReadinessPort, 1, unknown]}}}
- name: grpc-readiness
  chance: 7
  each: [app, second]
  runtime: scripted
  without: [http-readiness, other-readiness, host-network]
  add:
    steps: [*unready]
    container: {readinessProbe: {periodSeconds: 1, timeoutSeconds: 3600, failureThreshold: 1, grpc: {port: $ReadinessPort, service: {$any: [null, db, unimplemented, missing, unknown]}}}}
- name: http2-readiness
  chance: 8
  each: [app]
  without: [http-readiness app, http-readiness second, http-readiness sidecar, other-readiness, grpc-readiness, host-network]
  add:
    tls: h2
    steps: [*unready]
    container:
      readinessProbe:
        periodSeconds: 1
        timeoutSeconds: 3600
        httpGet: {host: $HOST, port: $ReadinessPort, scheme: HTTPS, path: {$any: [null, "/a b?q=%2F"]}, httpHeaders: *headers}
- name: liveness
  chance: 12
  each: [app, second, sidecar]
  add:
    steps: [{do: toggle, container: $C, probe: Liveness}]
    container: {livenessProbe: {periodSeconds: 1, timeoutSeconds: 3600, failureThreshold: {$any: [1, 2]}, terminationGracePeriodSeconds: {$any: [null, 2]}, exec: {command: [Liveness]}}}
- name: startup
  chance: 12
  each: [app, sidecar]
  add:
    container: {startupProbe: {periodSeconds: 1, timeoutSeconds: 3600, failureThreshold: 2, exec: {command: [Startup]}}}
    behaviour: {failing: {$any: [[], [], [Startup]]}}
- name: post-start
  chance: 15
  each: [app, second, sidecar]
  without: [host-network]
  add:
    behaviour: {failing: {$any: [[], [], [PostStart]]}}
    container:
      lifecycle:
        postStart:
          $any:
            - {exec: {command: [PostStart, "$(PLAIN)"]}}
            - {httpGet: {host: $HOST, port: $PostStartPort, scheme: {$any: [HTTP, HTTPS]}, path: *path, httpHeaders: *headers}}
            - {sleep: {seconds: 1}}
- name: pre-stop
  chance: 20
  each: *long
  # A hook would race with a short grace period.
  without: [host-network, short-grace, abrupt-deletion, liveness]
  add:
    behaviour: {failing: {$any: [[], [], [PreStop]]}}
    container:
      lifecycle:
        preStop:
          $any:
            - {exec: {command: [PreStop]}}
            - {httpGet: {host: $HOST, port: $PreStopPort, scheme: {$any: [HTTP, HTTPS]}, path: *path, httpHeaders: *headers}}
            - {sleep: {seconds: 0}}
            - {tcpSocket: {port: 1}}

# Logs
- name: log-queries
  chance: 40
  add:
    logQueries:
      $some: ["", previous=true, timestamps=true, tailLines=0, tailLines=2, limitBytes=5, "limitBytes=45&timestamps=true", "tailLines=3&timestamps=true&previous=true",
              "sinceTime=2020-01-01T00:00:02Z", "sinceTime=2020-01-01T00:00:02Z&tailLines=4", "follow=true&limitBytes=5", "follow=true&previous=true",
              sinceSeconds=100000, tailLines=-1, limitBytes=0, "sinceSeconds=1&sinceTime=2020-01-01T00:00:02Z", tailLines=many]
- name: log-records
  chance: 60
  each: [app, init]
  add:
    behaviour:
      log: {$some: ["stdout F plain\n", "stderr F error\n", "stdout P part \n", "stdout F \n", "stdout P {pad 16384}\n", "stdout F tab\tand return\r\n", "stdout F:x tagged\n", "nonsense\n"]}

# Failures. A life has at most one, so that their retries do not race.
- name: missing-object
  chance: 8
  each: [app]
  # The events about a pulled image would depend on the pace of retries.
  without: [pulled]
  add:
    $any:
      - {blocked: true, late: &late [{kind: ConfigMap, metadata: {name: late}, data: {a: b}}, {kind: Secret, metadata: {name: late}, stringData: {a: b}}],
         container: {$any: [{envFrom: [{configMapRef: {name: late}}]}, {env: [{name: LATE, valueFrom: {secretKeyRef: {name: late, key: a}}}]}]}}
      - {blocked: true, late: *late, container: {volumeMounts: [{name: late, mountPath: /late}]},
         spec: {volumes: [{$any: [{name: late, configMap: {name: late}}, {name: late, secret: {secretName: late}}, {name: late, projected: {sources: [{secret: {name: late}}]}}]}]}}
- name: cannot-start
  chance: 6
  each: [app]
  without: [missing-object app, pulled, image-edit]
  add:
    $any:
      - {blocked: true, container: {image: "keelson.local/absent:1", imagePullPolicy: Never}}
      - {blocked: true, container: {image: "Not/Valid::"}}
      - {blocked: true, container: {securityContext: {runAsNonRoot: true}}}
      - {blocked: true, container: {volumeMounts: [{name: wrong, mountPath: /wrong, subPathExpr: "$(UNSET)"}]}, spec: {volumes: [{name: wrong, emptyDir: {}}]}}
- name: cannot-mount
  chance: 2
  each: [app]
  without: [missing-object app, cannot-start app, pulled, image-edit]
  add: {blocked: true, container: {volumeMounts: [{name: wrong, mountPath: /wrong}]}, spec: {volumes: [{name: wrong, hostPath: {path: $DIR/absent, type: {$any: [Directory, File, Socket]}}}]}}
- name: failing-call
  chance: 8
  without: [missing-object app, cannot-start app, cannot-mount app, second]
  add: {faults: [{$any: [RunPodSandbox sandbox, CreateContainer app, NodeStageVolume claim, NodePublishVolume claim, "PullImage registry.test/$NS/app:1"]}]}
