# Alert rules for Prometheus. Scrape all gates that share their marks in one job, whose name starts with `fencegate`.
# Each runbook_url is a path in the manual. docs/monitoring.md says how to turn these paths into links to your own copy.
groups:
  - name: fencegate
    rules:
      - alert: FencegateDown
        expr: up{job=~"fencegate.*"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Prometheus can't reach {{ $labels.instance }}."
          description: "Look at `systemctl status fencegate` and at the log."
          runbook_url: "docs/runbooks.md#a-gate-is-down"

      - alert: FencegateNoOwner
        expr: max by (job) (fencegate_owner) == 0 or max by (job) (up{job=~"fencegate.*"}) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "No instance of {{ $labels.job }} takes writes."
          description: "Check that a gate runs, and that it reaches etcd. /readyz says why it stands by."
          runbook_url: "docs/runbooks.md#a-gate-isnt-ready"

      - alert: FencegateOwnershipUnstable
        expr: increase(fencegate_ownership_changes_total{event="lapsed"}[15m]) > 2
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} often fails to renew its lease."
          description: "Look at the latency of etcd, and at pauses of this machine."
          runbook_url: "docs/runbooks.md#a-gate-loses-its-lease"

      - alert: FencegateStaleHolder
        expr: increase(fencegate_requests_total{mode="enforce",decision="stale"}[5m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "An old holder was refused by the rule {{ $labels.rule }}."
          description: "The log names the client and the resource. Find out why the client went on without its lock."
          runbook_url: "docs/runbooks.md#stale-token"

      # The second part finds writes that came before the first scrape.
      - alert: FencegateTokenNotCompared
        expr: >-
          increase(fencegate_uncompared_writes_total[15m]) > 0
          or (fencegate_uncompared_writes_total > 0 unless fencegate_uncompared_writes_total offset 15m)
        labels: { severity: warning }
        annotations:
          summary: "Writes with a token pass {{ $labels.listener }} without a fence."
          description: "An old holder can write there. The log and the admin page name the nearest rule: correct it."
          runbook_url: "docs/runbooks.md#writes-pass-without-a-fence"

      - alert: FencegateSlowWrites
        expr: >-
          increase(fencegate_slow_writes_total[15m]) > 0
          or (fencegate_slow_writes_total > 0 unless fencegate_slow_writes_total offset 15m)
        labels: { severity: warning }
        annotations:
          summary: "A write at {{ $labels.listener }} took longer than settle_after."
          description: "After a crash or a lost connection, such a write can land late. Raise settle_after above the time in the log."
          runbook_url: "docs/runbooks.md#a-write-took-longer-than-settle_after"

      - alert: FencegateMarksWereEmpty
        expr: time() - max by (job) (fencegate_empty_start_timestamp_seconds > 0) < 3600
        labels: { severity: warning }
        annotations:
          summary: "A gate of {{ $labels.job }} has begun with empty marks."
          description: "If that was no first start, the marks were lost, and old tokens pass. Stop all earlier holders, and check the volume or the prefix."
          runbook_url: "docs/runbooks.md#the-marks-are-lost-or-damaged"

      - alert: FencegateUnavailable
        expr: rate(fencegate_requests_total{decision="unavailable"}[2m]) > 0 and on (job, instance) fencegate_owner == 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Requests to {{ $labels.listener }} keep getting 503."
          description: "Older writes don't settle, marks can't be saved, or the gate is overloaded. The log has the reason."
          runbook_url: "docs/runbooks.md#new-holders-wait"

      - alert: FencegateStoreUnreachable
        expr: fencegate_upstream_reachable == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} can't connect to the store of {{ $labels.listener }}."
          description: "Look at the store and at the network. The log has the error."
          runbook_url: "docs/runbooks.md#the-store-fails"

      # The second part finds a rare client, such as a cron job, that fails twice within about an hour.
      - alert: FencegateStoreFailing
        expr: |-
          (
            sum without (reason) (rate(fencegate_upstream_failures_total[2m]))
            > 0.05 * sum without (rule, mode, decision) (rate(fencegate_requests_total[2m]))
          ) or (
            sum without (reason) (rate(fencegate_upstream_failures_total[10m]))
            > 0.05 * sum without (rule, mode, decision) (rate(fencegate_requests_total[10m]))
            and sum without (reason) (rate(fencegate_upstream_failures_total[1h] offset 10m))
            > 0.05 * sum without (rule, mode, decision) (rate(fencegate_requests_total[1h] offset 10m))
          )
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Over 5% of the requests to {{ $labels.listener }} fail at the store."
          description: "The store loses connections, answers too late, or reports errors. Look at its log."
          runbook_url: "docs/runbooks.md#the-store-fails"

      - alert: FencegateConnectionsNearLimit
        expr: avg_over_time(fencegate_upstream_connections{share="common"}[2m]) / fencegate_upstream_connections_max >= 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.listener }} uses 90% of the connections that are open to every client."
          description: "At the limit, clients wait and are refused. Look for a slow store or large pools, or raise max_connections."
          runbook_url: "docs/runbooks.md#connections-are-near-their-limit"

      - alert: FencegateOpenFilesNearLimit
        expr: sum without (listener, share) (avg_over_time(fencegate_upstream_connections[2m])) / fencegate_upstream_files_max >= 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses 90% of the open files that it has for its stores."
          description: "At the limit, clients wait. Raise the hard limit of open files, and restart the gate."
          runbook_url: "docs/runbooks.md#connections-are-near-their-limit"

      - alert: FencegateWritesInDoubt
        expr: fencegate_in_doubt_writes > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} keeps losing answers of the store."
          description: "New holders have to wait. Look at the store and at the network."
          runbook_url: "docs/runbooks.md#new-holders-wait"

      - alert: FencegateSlowCommits
        expr: rate(fencegate_store_commit_seconds_sum[5m]) / rate(fencegate_store_commit_seconds_count[5m]) > 0.5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} saves marks slowly."
          description: "New holders have to wait. Look at the disk of the marks, or at etcd."
          runbook_url: "docs/runbooks.md#the-gate-saves-marks-slowly"

      - alert: FencegateEtcdNearlyFull
        expr: max by (job) (fencegate_etcd_size_bytes / (fencegate_etcd_quota_bytes > 0)) >= 0.8
        labels: { severity: critical }
        annotations:
          summary: "The etcd of {{ $labels.job }} has used over 80% of its quota."
          description: "New holders can't begin once it is full. Compact and defragment it, and keep less history or raise the quota."
          runbook_url: "docs/runbooks.md#etcd-is-nearly-full"

      - alert: FencegateLockServiceDown
        expr: fencegate_lock_service_up == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} can't ask the lock service {{ $labels.service }}."
          description: "New tokens can't be confirmed. The log has the error."
          runbook_url: "docs/runbooks.md#the-lock-service-is-down"

      - alert: FencegateTokensWentBack
        expr: fencegate_lock_service_went_back == 1
        labels: { severity: critical }
        annotations:
          summary: "The tokens of the lock service {{ $labels.service }} went back, and {{ $labels.instance }} refuses its holders."
          description: "If it was restored, stop all holders from before that, and run `fencegate fences reset-service`."
          runbook_url: "docs/runbooks.md#the-lock-service-was-restored"

      - alert: FencegateReloadRefused
        expr: fencegate_config_last_reload_successful == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} still uses its old configuration."
          description: "`fencegate reload` says what is wrong with the new one."
          runbook_url: "docs/runbooks.md#the-gate-refuses-a-changed-file"

      - alert: FencegateCredentialsRefused
        expr: fencegate_credentials_last_reload_successful == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} still uses the old credentials of the store."
          description: "The log says what is wrong with the new files."
          runbook_url: "docs/runbooks.md#the-gate-refuses-a-changed-file"

      - alert: FencegateCertificateRefused
        expr: fencegate_tls_last_reload_successful == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} still uses old TLS files."
          description: "The log says what is wrong with the new files."
          runbook_url: "docs/runbooks.md#the-gate-refuses-a-changed-file"

      - alert: FencegateCertificateExpires
        expr: fencegate_tls_certificate_expiry_timestamp_seconds - time() < 7 * 86400
        labels: { severity: warning }
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires within a week."
          description: "Replace its files. The gate reads them without a restart."
          runbook_url: "docs/runbooks.md#a-certificate-expires"

      - alert: FencegateLogLinesDropped
        expr: increase(fencegate_log_lines_dropped_total[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "The log of {{ $labels.instance }} has a gap."
          description: "Look at the disk of the log, or at the program that reads it."
          runbook_url: "docs/runbooks.md#the-log-has-a-gap"
