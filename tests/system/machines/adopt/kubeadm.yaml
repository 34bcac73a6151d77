# The cluster that upstream's kubeadm makes. Words in @ signs are filled in.
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
bootstrapTokens: [{token: "@TOKEN@"}]
certificateKey: "@KEY@"
nodeRegistration: {taints: []}
# The machines are containers, and there is no registry.
skipPhases: [preflight]
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: "@VERSION@"
imageRepository: keelson.local
controlPlaneEndpoint: 10.98.7.1:6443
# The default Service range includes the machines, and the nftables mode drops packets to its unused addresses.
networking: {podSubnet: 10.244.0.0/16, serviceSubnet: 10.96.0.0/16}
dns: {imageTag: "1"}
etcd: {local: {imageTag: 3.5.0}}
apiServer:
  extraArgs:
    - {name: encryption-provider-config, value: /keys/encryption.yaml}
    - {name: runtime-config, value: admissionregistration.k8s.io/v1beta1=true}
    - {name: feature-gates, value: MutatingAdmissionPolicy=true}
  extraVolumes: [{name: keys, hostPath: /etc/keys, mountPath: /keys, readOnly: true}]
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupDriver: "@DRIVER@"
failSwapOn: false
imageGCHighThresholdPercent: 100
featureGates: {KubeletInUserNamespace: true}
---
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
conntrack: {maxPerCore: 0}
