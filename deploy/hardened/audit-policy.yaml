# The audit policy of the hardened profile. The first matching rule decides.
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
omitManagedFields: true
rules:
  # Probes, heartbeats and events are frequent and say little.
  - level: None
    nonResourceURLs: [/healthz*, /livez*, /readyz*, /version]
  - level: None
    verbs: [get, update]
    resources: [{group: coordination.k8s.io, resources: [leases]}]
  - level: None
    verbs: [create, patch]
    resources: [{group: "", resources: [events]}, {group: events.k8s.io, resources: [events]}]
  # Changes to permissions, with the object. Other bodies may hold secrets and are never logged.
  - level: Request
    verbs: [create, update, patch, delete, deletecollection]
    resources: [{group: rbac.authorization.k8s.io}]
  - level: Metadata
