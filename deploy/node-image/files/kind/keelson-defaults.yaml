apiVersion: kubeadm.keelson.io/v1alpha1
kind: KeelsonConfiguration
# /kind/manifests/default-cni.yaml switches it on, unless kind is told to leave the network out.
network: {disabled: true}
backup: {disabled: true}
# These would collide with metrics-server, cloud-provider-kind and ingress controllers, which kind's users install.
addons:
  metrics: {enabled: false}
  load-balancer: {enabled: false}
  ingress: {enabled: false}
