# An external etcd, no kube-proxy, and root-owned files with spaces in their names for the sandboxed API server.
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
encryptionAlgorithm: RSA-2048
etcd:
  external:
    endpoints: [http://10.98.7.4:2379]
proxy:
  disabled: true
apiServer:
  extraArgs:
    - {name: audit-policy-file, value: /etc/audit policy}
    - {name: audit-log-path, value: /audit/audit.log}
  extraVolumes:
    - {name: audit, hostPath: /var/log/api audit, mountPath: /audit, pathType: DirectoryOrCreate}
