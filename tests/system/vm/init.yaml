# One schedulable node, with limits that an emulated machine can meet.
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
nodeRegistration:
  taints: []
timeouts:
  controlPlaneComponentHealthCheck: 10m
  kubeletHealthCheck: 10m
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
controllerManager:
  extraArgs:
    - {name: leader-elect, value: "false"}
    - {name: node-monitor-grace-period, value: 5m}
scheduler:
  extraArgs:
    - {name: leader-elect, value: "false"}
