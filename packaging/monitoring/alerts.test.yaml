# promtool test rules alerts.test.yaml
rule_files: [alerts.yaml]
tests:
  - name: each alert is silent for twenty good minutes, and fires in twenty bad ones
    interval: 1m
    input_series:
      - series: 'fencegate_store_commit_seconds_count{job="fencegate",instance="a"}'
        values: 0+10x41
      - series: 'fencegate_owner{job="fencegate",instance="a"}'
        values: 1x41
      - series: 'up{job="fencegate",instance="b"}'
        values: 1x41
      - series: 'up{job="fencegate",instance="a"}'
        values: 1x20 0x20
      - series: 'fencegate_ownership_changes_total{job="fencegate",instance="a",event="lapsed"}'
        values: 0x20 60+60x20
      - series: 'fencegate_requests_total{job="fencegate",instance="a",mode="enforce",decision="stale"}'
        values: 0x20 60+60x20
      - series: 'fencegate_requests_total{job="fencegate",instance="a",decision="unavailable"}'
        values: 0x20 60+60x20
      - series: 'fencegate_uncompared_writes_total{job="fencegate",instance="a"}'
        values: 0x20 60+60x20
      - series: 'fencegate_slow_writes_total{job="fencegate",instance="a"}'
        values: 0x20 60+60x20
      - series: 'fencegate_empty_start_timestamp_seconds{job="fencegate",instance="a"}'
        values: 0x20 1260x20
      - series: 'fencegate_in_doubt_writes{job="fencegate",instance="a"}'
        values: 0x20 1x20
      - series: 'fencegate_store_commit_seconds_sum{job="fencegate",instance="a"}'
        values: 0x20 60+60x20
      - series: 'fencegate_etcd_size_bytes{job="fencegate",instance="a"}'
        values: 79x20 81x20
      - series: 'fencegate_etcd_quota_bytes{job="fencegate",instance="a"}'
        values: 100x41
      - series: 'fencegate_etcd_size_bytes{job="fencegate",instance="b"}'
        values: 500x41
      - series: 'fencegate_etcd_quota_bytes{job="fencegate",instance="b"}'
        values: 0x41
      - series: 'fencegate_lock_service_up{job="fencegate",instance="a"}'
        values: 1x20 0x20
      - series: 'fencegate_lock_service_went_back{job="fencegate",instance="a"}'
        values: 0x20 1x20
      - series: 'fencegate_config_last_reload_successful{job="fencegate",instance="a"}'
        values: 1x20 0x20
      - series: 'fencegate_credentials_last_reload_successful{job="fencegate",instance="a"}'
        values: 1x20 0x20
      - series: 'fencegate_tls_last_reload_successful{job="fencegate",instance="a"}'
        values: 1x20 0x20
      - series: 'fencegate_tls_certificate_expiry_timestamp_seconds{job="fencegate",instance="a"}'
        values: 9000000x20 90000x20
      - series: 'fencegate_log_lines_dropped_total{job="fencegate",instance="a"}'
        values: 0x20 60+60x20
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 20m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - { labels: '{alertname="FencegateDown"}', value: 1 }
          - { labels: '{alertname="FencegateOwnershipUnstable"}', value: 1 }
          - { labels: '{alertname="FencegateStaleHolder"}', value: 1 }
          - { labels: '{alertname="FencegateTokenNotCompared"}', value: 1 }
          - { labels: '{alertname="FencegateSlowWrites"}', value: 1 }
          - { labels: '{alertname="FencegateMarksWereEmpty"}', value: 1 }
          - { labels: '{alertname="FencegateUnavailable"}', value: 1 }
          - { labels: '{alertname="FencegateWritesInDoubt"}', value: 1 }
          - { labels: '{alertname="FencegateSlowCommits"}', value: 1 }
          - { labels: '{alertname="FencegateEtcdNearlyFull"}', value: 1 }
          - { labels: '{alertname="FencegateLockServiceDown"}', value: 1 }
          - { labels: '{alertname="FencegateTokensWentBack"}', value: 1 }
          - { labels: '{alertname="FencegateReloadRefused"}', value: 1 }
          - { labels: '{alertname="FencegateCredentialsRefused"}', value: 1 }
          - { labels: '{alertname="FencegateCertificateRefused"}', value: 1 }
          - { labels: '{alertname="FencegateCertificateExpires"}', value: 1 }
          - { labels: '{alertname="FencegateLogLinesDropped"}', value: 1 }

  - name: one write before the first scrape is reported for a while
    interval: 1m
    input_series:
      - series: 'fencegate_uncompared_writes_total{job="fencegate",instance="a"}'
        values: 1x40
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="FencegateTokenNotCompared"}', value: 1 }
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 30m, exp_samples: [] }

  - name: a start with empty marks is reported for an hour
    interval: 1m
    input_series:
      - series: 'fencegate_empty_start_timestamp_seconds{job="fencegate",instance="a"}'
        values: 1x70
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 59m
        exp_samples:
          - { labels: '{alertname="FencegateMarksWereEmpty"}', value: 1 }
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 62m, exp_samples: [] }

  - name: both instances stand by
    interval: 1m
    input_series:
      - series: 'fencegate_owner{job="fencegate",instance="a"}'
        values: 1x20 0x20
      - series: 'fencegate_owner{job="fencegate",instance="b"}'
        values: 0x41
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 20m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - { labels: '{alertname="FencegateNoOwner"}', value: 1 }

  - name: the only instance is gone
    interval: 1m
    input_series:
      - series: 'up{job="fencegate",instance="a"}'
        values: 1x20 0x20
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 20m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - { labels: '{alertname="FencegateDown"}', value: 1 }
          - { labels: '{alertname="FencegateNoOwner"}', value: 1 }

  - name: a hand-over, a standby that refuses and a rule that observes wake nobody
    interval: 1m
    input_series:
      - series: 'fencegate_owner{job="fencegate",instance="a"}'
        values: 1x20 0x20
      - series: 'fencegate_owner{job="fencegate",instance="b"}'
        values: 0x20 1x20
      - series: 'fencegate_requests_total{job="fencegate",instance="a",decision="unavailable"}'
        values: 0x20 60+60x20
      - series: 'fencegate_requests_total{job="fencegate",instance="b",mode="observe",decision="stale"}'
        values: 0x20 60+60x20
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 40m, exp_samples: [] }

  - name: an unreachable store is reported until it is back
    interval: 1m
    input_series:
      - series: 'fencegate_upstream_reachable{job="fencegate",instance="a",listener="l"}'
        values: 1x9 0x9 1x9
    promql_expr_test:
      - { expr: ALERTS, eval_time: 9m, exp_samples: [] }
      - expr: count by (alertname, alertstate) (ALERTS)
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="FencegateStoreUnreachable",alertstate="pending"}', value: 1 }
      - expr: count by (alertname, alertstate) (ALERTS)
        eval_time: 12m
        exp_samples:
          - { labels: '{alertname="FencegateStoreUnreachable",alertstate="firing"}', value: 1 }
      - { expr: ALERTS, eval_time: 20m, exp_samples: [] }

  - name: a restart of the store wakes nobody
    interval: 1m
    input_series:
      - series: 'fencegate_upstream_reachable{job="fencegate",instance="a",listener="l"}'
        values: 1x9 0 0 1x80
      - series: 'fencegate_upstream_failures_total{job="fencegate",instance="a",listener="l",reason="upstream-unreachable"}'
        values: 0x9 600 1200 1800x80
      - series: 'fencegate_requests_total{job="fencegate",instance="a",listener="l",rule="r",mode="enforce",decision="admitted"}'
        values: 0+600x90
    promql_expr_test:
      - { expr: 'count_over_time(ALERTS{alertstate="firing"}[90m])', eval_time: 90m, exp_samples: [] }

  - name: a store that answers with errors is reported until it works
    interval: 1m
    input_series:
      - series: 'fencegate_upstream_failures_total{job="fencegate",instance="a",listener="l",reason="server-error"}'
        values: 0x9 60+60x19 1200x20
      - series: 'fencegate_requests_total{job="fencegate",instance="a",listener="l",rule="r",mode="enforce",decision="admitted"}'
        values: 0+60x50
    promql_expr_test:
      - { expr: ALERTS, eval_time: 9m, exp_samples: [] }
      - expr: count by (alertname, alertstate) (ALERTS)
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="FencegateStoreFailing",alertstate="pending"}', value: 1 }
      - expr: count by (alertname, alertstate) (ALERTS)
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="FencegateStoreFailing",alertstate="firing"}', value: 1 }
      - { expr: ALERTS, eval_time: 40m, exp_samples: [] }

  - name: a few errors of a busy store wake nobody
    interval: 1m
    input_series:
      - series: 'fencegate_upstream_failures_total{job="fencegate",instance="a",listener="l",reason="server-error"}'
        values: 0+6x40
      - series: 'fencegate_requests_total{job="fencegate",instance="a",listener="l",rule="r",mode="enforce",decision="admitted"}'
        values: 0+600x40
    promql_expr_test:
      - { expr: 'count_over_time(ALERTS{alertstate="firing"}[40m])', eval_time: 40m, exp_samples: [] }

  - name: the second timeout of an hourly job is reported
    interval: 1m
    input_series:
      - series: 'fencegate_upstream_failures_total{job="fencegate",instance="a",listener="l",reason="upstream-timeout"}'
        values: 0x9 1x59 2x20
      - series: 'fencegate_requests_total{job="fencegate",instance="a",listener="l",rule="r",mode="enforce",decision="admitted"}'
        values: 0x9 1x59 2x20
    promql_expr_test:
      - expr: count by (alertname, alertstate) (ALERTS)
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="FencegateStoreFailing",alertstate="pending"}', value: 1 }
      - { expr: 'count_over_time(ALERTS{alertstate="firing"}[69m])', eval_time: 69m, exp_samples: [] }
      - expr: count by (alertname, alertstate) (ALERTS)
        eval_time: 75m
        exp_samples:
          - { labels: '{alertname="FencegateStoreFailing",alertstate="firing"}', value: 1 }
      - { expr: ALERTS, eval_time: 81m, exp_samples: [] }

  - name: a full common share is reported although the reserve is free
    interval: 1m
    input_series:
      - series: 'fencegate_upstream_connections{job="fencegate",instance="a",listener="l",share="common"}'
        values: 7x9 14x9 7x9
      - series: 'fencegate_upstream_connections_max{job="fencegate",instance="a",listener="l",share="common"}'
        values: 14x30
      - series: 'fencegate_upstream_connections{job="fencegate",instance="a",listener="l",share="reserved"}'
        values: 0x30
      - series: 'fencegate_upstream_connections_max{job="fencegate",instance="a",listener="l",share="reserved"}'
        values: 2x30
    promql_expr_test:
      - { expr: ALERTS, eval_time: 9m, exp_samples: [] }
      - expr: count by (alertname, alertstate) (ALERTS)
        eval_time: 18m
        exp_samples:
          - { labels: '{alertname="FencegateConnectionsNearLimit",alertstate="firing"}', value: 1 }
      - { expr: ALERTS, eval_time: 22m, exp_samples: [] }

  - name: a short burst and a full reserve wake nobody
    interval: 1m
    input_series:
      - series: 'fencegate_upstream_connections{job="fencegate",instance="a",listener="l",share="common"}'
        values: 0x9 14x2 0x17
      - series: 'fencegate_upstream_connections_max{job="fencegate",instance="a",listener="l",share="common"}'
        values: 14x30
      - series: 'fencegate_upstream_connections{job="fencegate",instance="a",listener="l",share="reserved"}'
        values: 2x30
      - series: 'fencegate_upstream_connections_max{job="fencegate",instance="a",listener="l",share="reserved"}'
        values: 2x30
    promql_expr_test:
      - { expr: 'count_over_time(ALERTS{alertstate="firing"}[30m])', eval_time: 30m, exp_samples: [] }

  - name: two listeners use up the open files together
    interval: 1m
    input_series:
      - series: 'fencegate_upstream_connections{job="fencegate",instance="a",listener="l",share="common"}'
        values: 200x30
      - series: 'fencegate_upstream_connections_max{job="fencegate",instance="a",listener="l",share="common"}'
        values: 896x30
      - series: 'fencegate_upstream_connections{job="fencegate",instance="a",listener="m",share="common"}'
        values: 0x9 190x9 0x9
      - series: 'fencegate_upstream_connections_max{job="fencegate",instance="a",listener="m",share="common"}'
        values: 896x30
      - series: 'fencegate_upstream_files_max{job="fencegate",instance="a"}'
        values: 400x30
    promql_expr_test:
      - { expr: ALERTS, eval_time: 9m, exp_samples: [] }
      - expr: count by (alertname, alertstate) (ALERTS)
        eval_time: 18m
        exp_samples:
          - { labels: '{alertname="FencegateOpenFilesNearLimit",alertstate="firing"}', value: 1 }
      - { expr: ALERTS, eval_time: 22m, exp_samples: [] }
