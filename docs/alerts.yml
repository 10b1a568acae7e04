# Alert rules for Prometheus, for the metrics of 'pvecm metrics' in a job named pvecm.
groups:
  - name: pmxcfs
    rules:
      - alert: ClusterNodeFailed
        expr: pvecm_health == 2
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reports a failure: run 'pvecm doctor' there"
      - alert: ClusterGuestMisplaced
        # Every node reports it, and only once it has lasted.
        expr: max by (job, node) (pvecm_problem{kind="guest"})
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.node }} runs a guest without having its file, so it may run twice: run 'pvecm doctor' at once"
      - alert: ClusterProblem
        expr: pvecm_problem
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} sees a problem ({{ $labels.kind }}) with {{ $labels.node }}"
      - alert: ClusterNodeSilent
        # Not for a node that the others see asleep. Its own last metrics tell which instance it is.
        expr: >
          up{job="pvecm"} == 0 unless on (instance)
          (last_over_time(pvecm_node_local[30d]) and on (job, node) pvecm_node_asleep == 1)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} sends no metrics"
      - alert: ClusterDiskAlmostFull
        expr: pvecm_disk_free_bytes < 512 * 1024 * 1024
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has less than 512 MiB left for its database"
      - alert: ClusterTreeAlmostFull
        expr: pvecm_tree_free_bytes < 0.1 * pvecm_tree_size_bytes
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "/etc/pve is over 90 % full"
      - alert: ClusterCertificateExpires
        expr: pvecm_certificate_remaining_seconds < 7 * 86400
        labels: {severity: warning}
        annotations:
          summary: "/etc/pve/{{ $labels.file }} expires within a week"
      - alert: ClusterBackupOld
        expr: pvecm_backup_age_seconds > 50 * 3600
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has made no backup for two days"
