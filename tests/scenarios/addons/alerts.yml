# For `promtool test rules`: which alerts fire after 20 minutes.
rule_files: [../../../deploy/monitoring/alerts.yml]
tests:
  - input_series:
      - {series: 'keelson_check_state{node="broken",check="dns",state="failed"}', values: 1x20}
      - {series: 'keelson_check_state{node="brief",check="dns",state="failed"}', values: 0x19 1}
      - {series: 'keelson_check_state{node="blind",check="pods",state="passed"}', values: 1 0x19}
      - {series: 'keelson_check_state{node="blind",check="pods",state="not_measured"}', values: 0 1x19}
      - {series: 'keelson_check_state{node="alone",check="pods",state="passed"}', values: 0x20}
      - {series: 'keelson_check_state{node="alone",check="pods",state="not_measured"}', values: 1x20}
      - {series: 'keelson_check_timestamp_seconds{node="stuck"}', values: 5x20}
      - {series: 'keelson_check_timestamp_seconds{node="alone"}', values: 0+60x20}
      - {series: 'keelson_ingress_certificate_expiration_timestamp_seconds{secret="old"}', values: 2000x20}
      - {series: 'keelson_ingress_certificate_lifetime_seconds{secret="old"}', values: 90000x20}
      - {series: 'keelson_ingress_certificate_expiration_timestamp_seconds{secret="new"}', values: 30000x20}
      - {series: 'keelson_ingress_certificate_lifetime_seconds{secret="new"}', values: 90000x20}
    promql_expr_test:
      - expr: count by (alertname, node, secret) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="KeelsonCheckFailing",node="broken"}', value: 1}
          - {labels: '{alertname="KeelsonCheckNoLongerMeasured",node="blind"}', value: 1}
          - {labels: '{alertname="KeelsonChecksStopped",node="stuck"}', value: 1}
          - {labels: '{alertname="KeelsonIngressCertificateExpiring",secret="old"}', value: 1}
