# Switches Keelson's pod network on. With disableDefaultCNI, kind skips this file.
apiVersion: v1
kind: ConfigMap
metadata:
  name: keelson-pod-network
  namespace: kube-system
data:
  state: enabled
