# Alert rules for Prometheus. The first four are about what only an outsider sees. The nodes know the rest by themselves: `kvstore_alarms`
# is 1 for each of their alarms, so there is one rule for each severity.

groups:
  - name: kvstore
    rules:
      - alert: KvstoreNodeGone
        expr: up{job="kvstore"} == 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} does not answer"

      - alert: KvstoreCallsFail
        expr: |
          sum by (job) (rate(kvstore_operations_total{outcome="error"}[5m]))
            / sum by (job) (rate(kvstore_operations_total[5m])) > 0.01
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "{{ $value | humanizePercentage }} of all calls fail"
          description: "kvstore_rejected_total has the reasons."

      # Buckets double, so the bound of a bucket is exact, and a quantile is not. Poll waits on purpose.
      - alert: KvstoreCallsSlow
        expr: |
          1 - sum by (job, op) (rate(kvstore_operation_duration_seconds_bucket{op!="poll",le="0.131072"}[5m]))
            / sum by (job, op) (rate(kvstore_operation_duration_seconds_count{op!="poll"}[5m])) > 0.01
        for: 5m
        labels: { severity: warn }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the calls of {{ $labels.op }} take more than 131 ms"
          description: "`kvstore slow` lists the slowest with their keys."

      # Checks that stay inconclusive raise no alarm. Adjust the times if kvstore.check.interval is not 24h.
      - alert: KvstoreCheckOverdue
        expr: time() - max by (job) (kvstore_check_last_success_timestamp_seconds) > 2 * 86400
        for: 1d
        labels: { severity: warn }
        annotations:
          summary: "a shard has not passed a consistency check for too long"
          description: "`kvstore cluster check` shows which shard, and why."

      - alert: KvstoreAlarmPage
        expr: max by (job, instance, name) (kvstore_alarms{severity="page"}) > 0
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }}: {{ $labels.name }}"
          description: "`kvstore doctor` tells what to do."

      - alert: KvstoreAlarmWarn
        expr: max by (job, instance, name) (kvstore_alarms{severity="warn"}) > 0
        labels: { severity: warn }
        annotations:
          summary: "{{ $labels.instance }}: {{ $labels.name }}"
          description: "`kvstore doctor` tells what to do."
