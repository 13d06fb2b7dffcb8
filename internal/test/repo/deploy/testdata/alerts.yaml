# Cases for "promtool test rules" that real nodes cannot provide in a short test.
rule_files: [../../../../../deploy/alerts.yaml]
tests:
  - name: one job scrapes all pods of a Kubernetes cluster
    interval: 1m
    input_series:
      - {series: 'up{job="kubernetes-pods", instance="died"}', values: 1 1 0x20}
      - {series: 'quern_store_open{job="kubernetes-pods", instance="died"}', values: 1 1 stale}
      - {series: 'up{job="kubernetes-pods", app="quern", instance="never started"}', values: 0x20}
      - {series: 'up{job="monitoring/quern", instance="of an operator"}', values: 0x20}
      - {series: 'up{job="kubernetes-pods", app="other", instance="not a node"}', values: 1 1 0x20}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuernNodeDown", alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{instance="died"}', value: 1}
          - {labels: '{instance="never started"}', value: 1}
          - {labels: '{instance="of an operator"}', value: 1}

  - name: two clusters share a job
    interval: 1m
    input_series:
      - {series: 'quern_lease_shards{job="pods", namespace="well"}', values: 256x5}
      - {series: 'quern_placement_shards{job="pods", namespace="well"}', values: 256x5}
      - {series: 'quern_store_voters_away{job="pods", namespace="well"}', values: 0x15}
      - {series: 'quern_lease_shards{job="pods", namespace="ill"}', values: 100x5}
      - {series: 'quern_placement_shards{job="pods", namespace="ill"}', values: 256x5}
      - {series: 'quern_store_voters_away{job="pods", namespace="ill"}', values: 1x15}
    promql_expr_test:
      - expr: count by (alertname, namespace) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="QuernShardsWithoutNode", namespace="ill"}', value: 1}
          - {labels: '{alertname="QuernReplicaAway", namespace="ill"}', value: 1}

  - name: certificates with short and long lifetimes
    interval: 1m
    input_series:
      - {series: 'quern_tls_remaining_seconds{instance="three days, new"}', values: 259000}
      - {series: 'quern_tls_lifetime_seconds{instance="three days, new"}', values: 259200}
      - {series: 'quern_tls_remaining_seconds{instance="three days, old"}', values: 3600}
      - {series: 'quern_tls_lifetime_seconds{instance="three days, old"}', values: 259200}
      - {series: 'quern_tls_remaining_seconds{instance="a year, a month left"}', values: 2592000}
      - {series: 'quern_tls_lifetime_seconds{instance="a year, a month left"}', values: 31536000}
      - {series: 'quern_tls_remaining_seconds{instance="previous release"}', values: 259000}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuernCertificateEnds"})
        eval_time: 1m
        exp_samples:
          - {labels: '{instance="three days, old"}', value: 1}
          - {labels: '{instance="previous release"}', value: 1}

  - name: one recent backup is enough for a cluster
    interval: 1m
    input_series:
      - {series: 'quern_backup_age_seconds{job="well", instance="writer"}', values: 4000x20}
      - {series: 'quern_backup_age_seconds{job="well", instance="other"}', values: 90000x20}
      - {series: 'quern_backup_interval_seconds{job="well", instance="writer"}', values: 3600x20}
      - {series: 'quern_backup_age_seconds{job="late"}', values: 7300x20}
      - {series: 'quern_backup_interval_seconds{job="late"}', values: 3600x20}
      - {series: 'quern_backup_age_seconds{job="no schedule"}', values: 90000x20}
      - {series: 'quern_backup_interval_seconds{job="no schedule"}', values: 0x20}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="QuernBackupOld", alertstate="firing"})
        eval_time: 16m
        exp_samples:
          - {labels: '{job="late"}', value: 1}
