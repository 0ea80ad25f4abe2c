# Prometheus alert rules. The last two forward the nodes' own alarms (`kvstore_alarms`), with one rule
# for each severity, and the others report what those alarms cannot. The scrape job must be named kvstore.

groups:
  - name: kvstore
    rules:
      - alert: KvstoreNodeGone
        expr: up{job="kvstore"} == 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} is unreachable"

      # Service discovery drops a deleted pod, so `up` disappears instead of becoming 0.
      - alert: KvstoreClusterGone
        expr: absent(up{job="kvstore"})
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "Prometheus finds no node of {{ $labels.job }}"

      - alert: KvstoreCallsFail
        expr: |
          sum by (job) (rate(kvstore_operations_total{outcome="error"}[5m]))
            / sum by (job) (rate(kvstore_operations_total[5m])) > 0.01
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "{{ $value | humanizePercentage }} of requests are failing"
          description: "See kvstore_rejected_total for the error reasons."

      # Uses a bucket boundary, which is exact, instead of an estimated quantile. Poll is excluded because it blocks by design.
      - alert: KvstoreCallsSlow
        expr: |
          1 - sum by (job, op) (rate(kvstore_operation_duration_seconds_bucket{op!="poll",le="0.131072"}[5m]))
            / sum by (job, op) (rate(kvstore_operation_duration_seconds_count{op!="poll"}[5m])) > 0.01
        for: 5m
        labels: { severity: warn }
        annotations:
          summary: "{{ $value | humanizePercentage }} of {{ $labels.op }} requests take more than 131 ms"
          description: "`kvstore slow` lists the slowest requests and their keys."

      # Checks that stay inconclusive raise no alarm. Adjust the times if kvstore.check.interval is not 24h.
      - alert: KvstoreCheckOverdue
        expr: time() - max by (job) (kvstore_check_last_success_timestamp_seconds) > 2 * 86400
        for: 1d
        labels: { severity: warn }
        annotations:
          summary: "a shard has not passed a consistency check for too long"
          description: "`kvstore cluster check` shows which shard, and why."

      # Unlike the restore_point_late alarm, this also fires while the points wait for a long backup.
      - alert: KvstoreRestorePointOld
        expr: max by (job) (kvstore_backup_point_age_seconds) > 900
        labels: { severity: warn }
        annotations:
          summary: "the writes of the last {{ $value | humanizeDuration }} are in no restore point"
          description: "`kvstore backup schedule` shows the cause, unless a backup is running."

      # Names the other end of the link, for which the bad_link alarm has no label.
      - alert: KvstoreLinkBad
        expr: |
          max by (job, instance, peer) (kvstore_peer_link_state{state!="up"}) > 0
            and on (job, instance) kvstore_alarms{name="bad_link"} > 0
        for: 1m
        labels: { severity: warn }
        annotations:
          summary: "the link from {{ $labels.instance }} to {{ $labels.peer }} is slow, flapping or down"

      - alert: KvstoreAlarmPage
        expr: max by (job, instance, name) (kvstore_alarms{severity="page"}) > 0
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }}: {{ $labels.name }}"
          description: "Run `kvstore doctor` for the remedy, and see docs/incidents.md."

      - alert: KvstoreAlarmWarn
        expr: max by (job, instance, name) (kvstore_alarms{severity="warn"}) > 0
        labels: { severity: warn }
        annotations:
          summary: "{{ $labels.instance }}: {{ $labels.name }}"
          description: "Run `kvstore doctor` for the remedy, and see docs/incidents.md."
