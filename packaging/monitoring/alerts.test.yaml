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
