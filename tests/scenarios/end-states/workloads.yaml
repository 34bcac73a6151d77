apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: main, image: "keelson.local/web:1"}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: data}
spec:
  selector: {matchLabels: {app: data}}
  serviceName: data
  template:
    metadata: {labels: {app: data}}
    spec: {containers: [{name: main, image: "keelson.local/web:1"}]}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: agent}
spec:
  selector: {matchLabels: {app: agent}}
  template:
    metadata: {labels: {app: agent}}
    spec: {containers: [{name: main, image: "keelson.local/web:1"}]}
---
apiVersion: v1
kind: ReplicationController
metadata: {name: legacy}
spec:
  template:
    metadata: {labels: {app: legacy}}
    spec: {containers: [{name: main, image: "keelson.local/web:1"}]}
---
apiVersion: batch/v1
kind: Job
metadata: {name: passes}
spec:
  completionMode: Indexed
  completions: 1
  template:
    metadata: {labels: {app: passes}}
    spec: {restartPolicy: Never, containers: [{name: main, image: "keelson.local/web:1", command: ["true"]}]}
---
apiVersion: batch/v1
kind: Job
metadata: {name: fails}
spec:
  backoffLimit: 0
  template:
    metadata: {labels: {app: fails}}
    spec: {restartPolicy: Never, containers: [{name: main, image: "keelson.local/web:1", command: ["false"]}]}
---
apiVersion: batch/v1
kind: Job
metadata: {name: waits}
spec:
  suspend: true
  template:
    metadata: {labels: {app: waits}}
    spec: {restartPolicy: Never, containers: [{name: main, image: "keelson.local/web:1", command: ["true"]}]}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  selector: {app: web}
  ports: [{name: http, port: 80}]
---
apiVersion: v1
kind: Service
metadata: {name: data}
spec:
  selector: {app: data}
  clusterIP: None
---
apiVersion: v1
kind: Service
metadata: {name: empty}
spec:
  selector: {app: none}
  ports: [{port: 80}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  maxUnavailable: 1
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: unbound}
spec:
  accessModes: [ReadWriteOnce]
  storageClassName: end-states
  resources: {requests: {storage: 1Gi}}
---
apiVersion: v1
kind: Pod
metadata: {name: oversized}
spec:
  containers: [{name: main, image: "keelson.local/web:1", resources: {requests: {cpu: 9000}}}]
