# Discovers and scrapes all components, with the job names of kube-prometheus. See docs/tasks/monitoring.md.
# The files kubeconfig, token and ca.crt must be in this file's directory.
global:
  scrape_interval: 30s
rule_files: [alerts*.yml]

scrape_configs:
  - job_name: etcd
    kubernetes_sd_configs: &nodes [{role: node, kubeconfig_file: kubeconfig}]
    relabel_configs:
      - &node {source_labels: [__meta_kubernetes_node_name], target_label: node}
      - &control
        action: keep
        source_labels: [__meta_kubernetes_node_labelpresent_node_role_kubernetes_io_control_plane]
        regex: "true"
      - <<: &port {source_labels: [__address__], regex: '(.+):\d+', target_label: __address__}
        replacement: "$1:2381"
  - job_name: kubelet
    honor_labels: true
    <<: &https
      kubernetes_sd_configs: *nodes
      scheme: https
      authorization: {credentials_file: token}
      # Kubelets, the scheduler and the controller managers have self-signed certificates by default.
      tls_config: {insecure_skip_verify: true}
    relabel_configs:
      - *node
      - &path {source_labels: [__metrics_path__], target_label: metrics_path}
  - job_name: kubelet-cadvisor
    <<: *https
    metrics_path: /metrics/cadvisor
    honor_labels: true
    relabel_configs: [*node, *path, {target_label: job, replacement: kubelet}]
  - job_name: kubelet-probes
    <<: *https
    metrics_path: /metrics/probes
    honor_labels: true
    relabel_configs: [*node, *path, {target_label: job, replacement: kubelet}]
  - job_name: apiserver
    kubernetes_sd_configs: *nodes
    scheme: https
    authorization: {credentials_file: token}
    tls_config: {ca_file: ca.crt, server_name: kubernetes}
    relabel_configs: [*node, *control, {<<: *port, replacement: "$1:6443"}]
    # Older rules select buckets as le="1", not le="1.0".
    metric_relabel_configs: [{source_labels: [le], regex: '(\d+)\.0', target_label: le}]
  - job_name: kube-controller-manager
    <<: *https
    relabel_configs: [*node, *control, {<<: *port, replacement: "$1:10257"}]
  - job_name: kube-scheduler
    <<: *https
    relabel_configs: [*node, *control, {<<: *port, replacement: "$1:10259"}]
  - job_name: kube-scheduler-resources
    <<: *https
    metrics_path: /metrics/resources
    honor_labels: true
    relabel_configs: [*node, *control, {<<: *port, replacement: "$1:10259"}]
  - job_name: kube-proxy
    kubernetes_sd_configs: *nodes
    relabel_configs: [*node, {<<: *port, replacement: "$1:10249"}]
  - job_name: kube-dns
    kubernetes_sd_configs: *nodes
    relabel_configs: [*node, {<<: *port, replacement: "$1:9153"}]
  # These exist only under another pod network.
  - job_name: kube-dns-pods
    kubernetes_sd_configs:
      - role: pod
        kubeconfig_file: kubeconfig
        namespaces: {names: [kube-system]}
        selectors: [{role: pod, label: app.kubernetes.io/name=keelson-dns, field: status.phase=Running}]
    relabel_configs:
      - {action: keep, source_labels: [__meta_kubernetes_pod_container_port_name], regex: metrics}
      - {source_labels: [__meta_kubernetes_pod_node_name], target_label: node}
      - {source_labels: [__meta_kubernetes_pod_name], target_label: pod}
      - {target_label: job, replacement: kube-dns}
  - job_name: keelson-agent
    kubernetes_sd_configs: *nodes
    relabel_configs: [*node, {<<: *port, replacement: "$1:10269"}]

  # Add-ons. Remove those that are disabled.
  - job_name: keelson-metrics
    <<: *https
    relabel_configs: [*node, *control, {<<: *port, replacement: "$1:10262"}]
  - job_name: keelson-local-storage
    kubernetes_sd_configs: *nodes
    relabel_configs: [*node, {<<: *port, replacement: "$1:10263"}]
  - job_name: keelson-logs
    kubernetes_sd_configs: *nodes
    relabel_configs: [*node, {<<: *port, replacement: "$1:10264"}]
  - job_name: keelson-ingress
    kubernetes_sd_configs: *nodes
    relabel_configs: [*node, {<<: *port, replacement: "$1:10254"}]
  - job_name: keelson-ingress-controller
    kubernetes_sd_configs: *nodes
    relabel_configs: [*node, *control, {<<: *port, replacement: "$1:10270"}]
    # The proxy serves these too.
    metric_relabel_configs: [{source_labels: [__name__], regex: workqueue_.*, action: drop}]
  - job_name: cloud-controller-manager
    <<: *https
    relabel_configs: [*node, *control, {<<: *port, replacement: "$1:10258"}]
  - job_name: keelson-dashboard
    <<: *https
    relabel_configs: [*node, *control, {<<: *port, replacement: "$1:10443"}]
