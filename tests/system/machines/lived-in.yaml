# A pod on each machine for lived-in.sh, in the pod network and in the host's.
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: client}
spec:
  selector: {matchLabels: {app: client}}
  template:
    metadata: {labels: {app: client}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: main, image: "keelson.local/web:1"}]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: host-client}
spec:
  selector: {matchLabels: {app: host-client}}
  template:
    metadata: {labels: {app: host-client}}
    spec:
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      terminationGracePeriodSeconds: 1
      # A container that ignores SIGTERM would delay its machine's shutdown.
      containers: [{name: main, image: "keelson.local/web:1", command: [sh, -c, "trap exit TERM; sleep 1d & wait"]}]
