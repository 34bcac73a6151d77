apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
bootstrapTokens:
  - token: abcdef.0123456789abcdef
    ttl: 1h0m0s
nodeRegistration:
  kubeletExtraArgs:
    - name: node-labels
      value: made-by=file
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
networking:
  podSubnet: 10.245.0.0/16
controllerManager:
  extraArgs:
    - name: node-monitor-grace-period
      value: 20s
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
maxPods: 17
