apiVersion: kubeadm.k8s.io/v1beta4
kind: JoinConfiguration
discovery:
  bootstrapToken:
    apiServerEndpoint: 10.98.7.1:6443
    token: abcdef.0123456789abcdef
    unsafeSkipCAVerification: true
