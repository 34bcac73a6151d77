# Opens the metrics ports that listen on loopback by default. Merge this into the cluster's configuration.
# The store's and kube-proxy's ports have no authentication: restrict 2381 and 10249 with a firewall.
apiVersion: kubeadm.keelson.io/v1alpha1
kind: KeelsonConfiguration
openMetricsPorts: true
addons:
  load-balancer:
    extraArgs: [{name: bind-address, value: 0.0.0.0}]
  dashboard:
    extraArgs: [{name: bind-address, value: 0.0.0.0}]
