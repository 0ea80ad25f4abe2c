# Unit tests for the alert rules. Run them with: promtool test rules alerts.test.yml

rule_files: [../../../deploy/observe/alerts.yml]
evaluation_interval: 1m

tests:
  - name: a node that is gone
    interval: 1m
    input_series:
      - { series: 'up{job="kvstore",instance="n1"}', values: "1x10" }
      - { series: 'up{job="kvstore",instance="n2"}', values: "1x3 0x7" }
    alert_rule_test:
      - { eval_time: 4m, alertname: KvstoreNodeGone }
      - eval_time: 6m
        alertname: KvstoreNodeGone
        exp_alerts:
          - exp_labels: { job: kvstore, instance: n2, severity: page }
            exp_annotations: { summary: "n2 is unreachable" }

  - name: all nodes disappear from service discovery
    interval: 1m
    input_series:
      - { series: 'up{job="kvstore",instance="n1"}', values: "1 stale" }
      - { series: 'up{job="kvstore",instance="n2"}', values: "1x4 stale" }
    alert_rule_test:
      - { eval_time: 6m, alertname: KvstoreClusterGone }
      - eval_time: 7m
        alertname: KvstoreClusterGone
        exp_alerts:
          - exp_labels: { job: kvstore, severity: page }
            exp_annotations: { summary: "Prometheus finds no node of kvstore" }

  - name: calls that fail
    interval: 1m
    input_series:
      - { series: 'kvstore_operations_total{job="kvstore",instance="n1",op="put",outcome="ok"}', values: "0+95x30" }
      - { series: 'kvstore_operations_total{job="kvstore",instance="n1",op="put",outcome="error"}', values: "0x10 5+5x20" }
      - { series: 'kvstore_operations_total{job="kvstore",instance="n1",op="get",outcome="invalid"}', values: "0x30" }
    alert_rule_test:
      - { eval_time: 10m, alertname: KvstoreCallsFail }
      - eval_time: 28m
        alertname: KvstoreCallsFail
        exp_alerts:
          - exp_labels: { job: kvstore, severity: page }
            exp_annotations: { summary: "5% of requests are failing", description: "See kvstore_rejected_total for the error reasons." }

  - name: calls that are slow
    interval: 1m
    input_series:
      - { series: 'kvstore_operation_duration_seconds_count{job="kvstore",instance="n1",op="put"}', values: "0+100x30" }
      - { series: 'kvstore_operation_duration_seconds_bucket{job="kvstore",instance="n1",op="put",le="0.131072"}', values: "0+75x30" }
      - { series: 'kvstore_operation_duration_seconds_count{job="kvstore",instance="n1",op="get"}', values: "0+100x30" }
      - { series: 'kvstore_operation_duration_seconds_bucket{job="kvstore",instance="n1",op="get",le="0.131072"}', values: "0+100x30" }
      - { series: 'kvstore_operation_duration_seconds_count{job="kvstore",instance="n1",op="poll"}', values: "0+100x30" }
      - { series: 'kvstore_operation_duration_seconds_bucket{job="kvstore",instance="n1",op="poll",le="0.131072"}', values: "0x30" }
    alert_rule_test:
      - eval_time: 20m
        alertname: KvstoreCallsSlow
        exp_alerts:
          - exp_labels: { job: kvstore, op: put, severity: warn }
            exp_annotations:
              summary: "25% of put requests take more than 131 ms"
              description: "`kvstore slow` lists the slowest requests and their keys."

  - name: consistency checks that stop passing
    interval: 1m
    input_series:
      - { series: 'kvstore_check_last_success_timestamp_seconds{job="kvstore",instance="n1"}', values: "3600x4500" }
    alert_rule_test:
      - { eval_time: 72h, alertname: KvstoreCheckOverdue }
      - eval_time: 74h
        alertname: KvstoreCheckOverdue
        exp_alerts:
          - exp_labels: { job: kvstore, severity: warn }
            exp_annotations:
              summary: "a shard has not passed a consistency check for too long"
              description: "`kvstore cluster check` shows which shard, and why."

  - name: a broken link, and a link to a node that is gone
    interval: 1m
    input_series:
      - { series: 'kvstore_peer_link_state{job="kvstore",instance="n1",peer="n2",state="down"}', values: "1x5" }
      - { series: 'kvstore_peer_link_state{job="kvstore",instance="n1",peer="n3",state="up"}', values: "1x5" }
      - { series: 'kvstore_alarms{job="kvstore",instance="n1",name="bad_link",severity="warn"}', values: "0 0 0 1 1 1" }
    alert_rule_test:
      - { eval_time: 2m, alertname: KvstoreLinkBad }
      - eval_time: 5m
        alertname: KvstoreLinkBad
        exp_alerts:
          - exp_labels: { job: kvstore, instance: n1, peer: n2, severity: warn }
            exp_annotations: { summary: "the link from n1 to n2 is slow, flapping or down" }

  - name: alarms of the nodes
    interval: 1m
    input_series:
      - { series: 'kvstore_alarms{job="kvstore",instance="n1",name="read_only",severity="page"}', values: "0 1 1" }
      - { series: 'kvstore_alarms{job="kvstore",instance="n1",name="backup_old",severity="warn"}', values: "0 0 1" }
    alert_rule_test:
      - { eval_time: 0m, alertname: KvstoreAlarmPage }
      - { eval_time: 1m, alertname: KvstoreAlarmWarn }
      - eval_time: 1m
        alertname: KvstoreAlarmPage
        exp_alerts:
          - exp_labels: { job: kvstore, instance: n1, name: read_only, severity: page }
            exp_annotations: { summary: "n1: read_only", description: "Run `kvstore doctor` for the remedy, and see docs/incidents.md." }
      - eval_time: 2m
        alertname: KvstoreAlarmWarn
        exp_alerts:
          - exp_labels: { job: kvstore, instance: n1, name: backup_old, severity: warn }
            exp_annotations: { summary: "n1: backup_old", description: "Run `kvstore doctor` for the remedy, and see docs/incidents.md." }

  - interval: 1m
    input_series:
      - { series: 'kvstore_backup_point_age_seconds{job="kvstore",instance="n1"}', values: "0+60x16" }
      - { series: 'kvstore_backup_point_age_seconds{job="kvstore",instance="n2"}', values: "0+0x16" }
    alert_rule_test:
      - { eval_time: 15m, alertname: KvstoreRestorePointOld }
      - eval_time: 16m
        alertname: KvstoreRestorePointOld
        exp_alerts:
          - exp_labels: { job: kvstore, severity: warn }
            exp_annotations:
              summary: "the writes of the last 16m 0s are in no restore point"
              description: "`kvstore backup schedule` shows the cause, unless a backup is running."
