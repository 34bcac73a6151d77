apiVersion: v1
kind: PersistentVolume
metadata: {name: fibre}
spec: {capacity: {storage: 1Mi}, accessModes: [ReadWriteOnce], fc: {wwids: [a]}}
---
apiVersion: admissionregistration.k8s.io/v1beta1
kind: MutatingAdmissionPolicyBinding
metadata: {name: beta}
spec: {policyName: absent}
