networking: {dnsSearch: [corp.test]}
nodes:
  - role: control-plane
    labels: {made: patched}
    extraPortMappings: [{containerPort: 30080, hostPort: 8080}]
    extraMounts: [{hostPath: "@MOUNTED@", containerPath: /mnt/mounted}]
kubeadmConfigPatches:
  - |
    kind: KubeletConfiguration
    maxPods: 77
  - |
    kind: ClusterConfiguration
    apiServer: {extraArgs: {event-ttl: 7m}}
containerdConfigPatches:
  - |
    [plugins."io.containerd.grpc.v1.cri"]
      max_container_log_line_size = 7777
