# Pod Security defaults of the hardened profile. A namespace's pod-security.kubernetes.io labels override them.
apiVersion: apiserver.config.k8s.io/v1
kind: AdmissionConfiguration
plugins:
  - name: PodSecurity
    configuration:
      apiVersion: pod-security.admission.config.k8s.io/v1
      kind: PodSecurityConfiguration
      defaults: {enforce: baseline, warn: restricted, audit: restricted}
      exemptions:
        namespaces: [kube-system]
