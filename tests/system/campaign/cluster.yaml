# The campaign's cluster. Small ranges make clients compete for addresses and ports.
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
networking:
  serviceSubnet: 10.96.0.0/26
apiServer:
  extraArgs:
    - {name: service-node-port-range, value: 30000-30047}
# Slower heartbeats and renewals than the defaults, because five machines share a few cores.
etcd:
  local:
    extraArgs:
      - {name: heartbeat-interval, value: "200"}
      - {name: election-timeout, value: "2000"}
controllerManager:
  extraArgs:
    - {name: node-monitor-grace-period, value: 30s}
    - {name: leader-elect-lease-duration, value: 25s}
    - {name: leader-elect-renew-deadline, value: 20s}
    - {name: leader-elect-retry-period, value: 4s}
scheduler:
  extraArgs:
    - {name: leader-elect-lease-duration, value: 25s}
    - {name: leader-elect-renew-deadline, value: 20s}
    - {name: leader-elect-retry-period, value: 4s}
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
# There is no registry, so a full disk must not cost the images.
imageGCHighThresholdPercent: 100
