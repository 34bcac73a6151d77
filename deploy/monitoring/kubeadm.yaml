# Opens the metrics ports that listen on loopback by default. Merge this into the cluster's configuration.
# The store's and kube-proxy's ports have no authentication: restrict 2381 and 10249 with a firewall.
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
controllerManager:
  extraArgs: [{name: bind-address, value: 0.0.0.0}]
scheduler:
  extraArgs: [{name: bind-address, value: 0.0.0.0}]
etcd:
  local:
    extraArgs: [{name: listen-metrics-urls, value: "http://0.0.0.0:2381"}]
---
apiVersion: kubeadm.keelson.io/v1alpha1
kind: KeelsonConfiguration
proxy:
  extraArgs: [{name: metrics-bind-address, value: "0.0.0.0:10249"}]
addons:
  load-balancer:
    extraArgs: [{name: bind-address, value: 0.0.0.0}]
  dashboard:
    extraArgs: [{name: bind-address, value: 0.0.0.0}]
