# The Pod Security Standards at several versions, and namespace labels.
suites:
  - name: pod security
    depth: 5
    setup: |
      POST /api/v1/namespaces {"metadata": {"name": "baseline-latest", "labels": {"%{psa}/enforce": "baseline", "%{psa}/enforce-version": "latest"}}}
      POST /api/v1/namespaces {"metadata": {"name": "baseline-v1-18", "labels": {"%{psa}/enforce": "baseline", "%{psa}/enforce-version": "v1.18"}}}
      POST /api/v1/namespaces {"metadata": {"name": "baseline-v1-30", "labels": {"%{psa}/enforce": "baseline", "%{psa}/enforce-version": "v1.30"}}}
      POST /api/v1/namespaces {"metadata": {"name": "restricted-v1-34", "labels": {"%{psa}/enforce": "restricted", "%{psa}/enforce-version": "v1.34"}}}
      POST /api/v1/namespaces {"metadata": {"name": "restricted-v1-7", "labels": {"%{psa}/enforce": "restricted", "%{psa}/enforce-version": "v1.7"}}}
      POST /api/v1/namespaces {"metadata": {"name": "restricted-v1-21", "labels": {"%{psa}/enforce": "restricted", "%{psa}/enforce-version": "v1.21"}}}
      POST /api/v1/namespaces {"metadata": {"name": "restricted-v1-24", "labels": {"%{psa}/enforce": "restricted", "%{psa}/enforce-version": "v1.24"}}}
      POST /api/v1/namespaces/baseline-latest/serviceaccounts {"metadata": {"name": "runner"}, "automountServiceAccountToken": false}
      POST /api/v1/namespaces/baseline-latest/pods {"metadata": {"name": "a"}, "spec": {"serviceAccountName": "runner", "containers": [{"name": "a", "image": "a"}]}}
    case: |
      POST /api/v1/namespaces/%{secured}/podtemplates?dryRun=All {"metadata": {"name": "a"}, "template": {"metadata": {"annotations": {%{profile}}}, "spec": {%{podField}, "containers": [{"name": "a", %{container}}, {"name": "b", %{container}}]}}}
      PATCH /api/v1/namespaces/baseline-latest?dryRun=All {"metadata": {"labels": {"%{psa}/%{mode}": "%{level}", "%{psa}/%{mode}-version": "%{levelVersion}"}}}

rules:
  psa: |
    pod-security.kubernetes.io
  secured: |
    baseline-latest
    baseline-v1-18
    baseline-v1-30
    restricted-v1-34
    restricted-v1-7
    restricted-v1-21
    restricted-v1-24
  mode: |
    enforce
    audit
    warn
  level: |
    privileged
    baseline
    restricted
    strict
  levelVersion: |
    latest
    v1.0
    v1.99
    v1.01
  profile: |
    "a": "b"
    "seccomp.security.alpha.kubernetes.io/pod": "unconfined"
    "container.apparmor.security.beta.kubernetes.io/a": "unconfined"
  podField: |
    "hostPID": true, "hostIPC": true
    "os": {"name": "windows"}
    "securityContext": {%{security}, %{security}}
    "securityContext": {"sysctls": [{"name": "net.ipv4.tcp_rmem", "value": "1"}, {"name": "net.ipv4.tcp_fin_timeout", "value": "1"}]}
    "volumes": [{"name": "h", "hostPath": {"path": "/a"}}, {"name": "n", "nfs": {"server": "a", "path": "/a"}}, {"name": "e", "emptyDir": {}}]
  container: |
    "image": "a"
    "image": "a", "securityContext": {%{security}, %{containerSecurity}}
    "image": "a", "ports": [{"containerPort": 1, "hostPort": 8%{small}}, {"containerPort": 2, "hostPort": 44%{small}}]
    "image": "a", "livenessProbe": {"tcpSocket": {"host": "example.com", "port": 1}}
  security: |
    "runAsNonRoot": true
    "runAsNonRoot": false
    "runAsUser": 0
    "seccompProfile": {"type": "Unconfined"}
    "seccompProfile": {"type": "RuntimeDefault"}
    "appArmorProfile": {"type": "Unconfined"}
    "seLinuxOptions": {"type": "container_engine_t"}
    "seLinuxOptions": {"user": "u", "role": "r"}
  containerSecurity: |
    "privileged": true
    "allowPrivilegeEscalation": false
    "capabilities": {"drop": ["ALL"], "add": ["CHOWN", "NET_BIND_SERVICE"]}
    "capabilities": {"add": ["SYS_TIME"]}
