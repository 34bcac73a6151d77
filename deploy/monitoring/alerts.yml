# Alerts for the checks of `kubeadm status`. See docs/tasks/monitoring.md.
groups:
  - name: keelson
    rules:
      - alert: KeelsonCheckFailing
        expr: keelson_check_state{state="failed"} == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The {{ $labels.check }} check fails on {{ $labels.node }}. kubeadm status gives the cause."
      - alert: KeelsonCheckNoLongerMeasured
        expr: >
          keelson_check_state{state=~"not_measured|pending"} == 1
          and ignoring (state) max_over_time(keelson_check_state{state="passed"}[1h]) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.check }} check has no result on {{ $labels.node }}. kubeadm status says why."
      - alert: KeelsonChecksStopped
        expr: up{job="keelson-agent"} == 0 or changes(keelson_check_timestamp_seconds[5m]) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "keelson-agent on {{ $labels.node }} is down or runs no checks."
      - alert: KeelsonIngressCertificateExpiring
        expr: >
          min by (namespace, secret) ((keelson_ingress_certificate_expiration_timestamp_seconds - time())
          / keelson_ingress_certificate_lifetime_seconds) < 1 / 6
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The certificate in {{ $labels.namespace }}/{{ $labels.secret }} is overdue for renewal."
