apiVersion: v1
kind: ResourceQuota
metadata: {name: all}
spec:
  hard: {pods: 20, services: 9, requests.storage: 9Gi, count/jobs.batch: 9}
