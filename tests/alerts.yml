# For 'promtool test rules': all is well for ten minutes, then each value crosses its limit.
rule_files: [../docs/alerts.yml]
tests:
  - interval: 1m
    input_series:
      - series: 'pvecm_health{instance="n1"}'
        values: 1+0x9 2+0x10
      - series: 'pvecm_problem{instance="n1", kind="link", node="n2"}'
        values: _x10 1+0x10
      - series: 'up{instance="n1", job="pvecm"}'
        values: 1+0x9 0+0x10
      - series: 'pvecm_disk_free_bytes{instance="n1"}'
        values: 600000000+0x9 500000000+0x10
      - series: 'pvecm_tree_free_bytes{instance="n1"}'
        values: 11+0x9 9+0x10
      - series: 'pvecm_certificate_remaining_seconds{instance="n1", file="pve-root-ca.pem"}'
        values: 604800+0x9 518400+0x10
      - series: 'pvecm_backup_age_seconds{instance="n1"}'
        values: 172800+0x9 187200+0x10
      - series: 'pvecm_tree_size_bytes{instance="n1"}'
        values: 100+0x20
    alert_rule_test:
      - {alertname: ClusterNodeFailed, eval_time: 9m}
      - alertname: ClusterNodeFailed
        eval_time: 20m
        exp_alerts:
          - exp_labels: {instance: n1, severity: critical}
            exp_annotations: {summary: "n1 reports a failure: run 'pvecm doctor' there"}
      - {alertname: ClusterProblem, eval_time: 9m}
      - alertname: ClusterProblem
        eval_time: 20m
        exp_alerts:
          - exp_labels: {instance: n1, severity: warning, kind: link, node: n2}
            exp_annotations: {summary: "n1 sees a problem (link) with n2"}
      - {alertname: ClusterNodeSilent, eval_time: 9m}
      - alertname: ClusterNodeSilent
        eval_time: 20m
        exp_alerts:
          - exp_labels: {instance: n1, severity: warning, job: pvecm}
            exp_annotations: {summary: "n1 sends no metrics"}
      - {alertname: ClusterDiskAlmostFull, eval_time: 9m}
      - alertname: ClusterDiskAlmostFull
        eval_time: 20m
        exp_alerts:
          - exp_labels: {instance: n1, severity: warning}
            exp_annotations: {summary: "n1 has less than 512 MiB left for its database"}
      - {alertname: ClusterTreeAlmostFull, eval_time: 9m}
      - alertname: ClusterTreeAlmostFull
        eval_time: 20m
        exp_alerts:
          - exp_labels: {instance: n1, severity: warning}
            exp_annotations: {summary: "/etc/pve is over 90 % full"}
      - {alertname: ClusterCertificateExpires, eval_time: 9m}
      - alertname: ClusterCertificateExpires
        eval_time: 20m
        exp_alerts:
          - exp_labels: {instance: n1, severity: warning, file: pve-root-ca.pem}
            exp_annotations: {summary: "/etc/pve/pve-root-ca.pem expires within a week"}
      - {alertname: ClusterBackupOld, eval_time: 9m}
      - alertname: ClusterBackupOld
        eval_time: 20m
        exp_alerts:
          - exp_labels: {instance: n1, severity: warning}
            exp_annotations: {summary: "n1 has made no backup for two days"}
  # For five minutes, both nodes report a guest on n2. A problem of another kind lasts.
  - interval: 1m
    input_series:
      - series: 'pvecm_problem{instance="n1", job="pvecm", kind="guest", node="n2"}'
        values: _x5 1+0x4 stale
      - series: 'pvecm_problem{instance="n2", job="pvecm", kind="guest", node="n2"}'
        values: _x5 1+0x4 stale
      - series: 'pvecm_problem{instance="n1", job="pvecm", kind="link", node="n2"}'
        values: 1+0x12
    alert_rule_test:
      - {alertname: ClusterGuestMisplaced, eval_time: 4m}
      - alertname: ClusterGuestMisplaced
        eval_time: 5m
        exp_alerts:
          - exp_labels: {job: pvecm, node: n2, severity: critical}
            exp_annotations:
              summary: "n2 runs a guest without having its file, so it may run twice: run 'pvecm doctor' at once"
      - {alertname: ClusterGuestMisplaced, eval_time: 10m}
  # n3 stops. The others see it asleep for 15 minutes, and then not: they have lost quorum, or it is back.
  - interval: 1m
    input_series:
      - series: 'up{instance="10.0.0.13:9106", job="pvecm"}'
        values: 1+0x4 0+0x25
      - series: 'pvecm_node_local{instance="10.0.0.13:9106", job="pvecm", node="n3"}'
        values: 1+0x4 stale
      - series: 'pvecm_node_asleep{instance="10.0.0.11:9106", job="pvecm", node="n3"}'
        values: 0+0x4 1+0x14 0+0x10
    alert_rule_test:
      - {alertname: ClusterNodeSilent, eval_time: 19m}
      - alertname: ClusterNodeSilent
        eval_time: 30m
        exp_alerts:
          - exp_labels: {instance: "10.0.0.13:9106", severity: warning, job: pvecm}
            exp_annotations: {summary: "10.0.0.13:9106 sends no metrics"}
