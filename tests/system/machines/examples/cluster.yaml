apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
clusterName: shop
networking: {podSubnet: 10.9.0.0/16}
apiServer: {certSANs: [api.example], extraArgs: [{name: max-requests-inflight, value: "321"}]}
controllerManager: {extraArgs: [{name: terminated-pod-gc-threshold, value: "50"}]}
scheduler: {extraEnvs: [{name: OWN, value: a}]}
---
apiVersion: kubeadm.keelson.io/v1alpha1
kind: KeelsonConfiguration
virtualIP: 10.98.7.100
backup: {keep: 3}
addons: {local-storage: {extraArgs: [{name: v, value: "1"}]}, ingress: {enabled: false}}
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
maxPods: 77
evictionHard: {nodefs.available: 1%}
---
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
conntrack: {maxPerCore: 0}
