# Prometheus alerts for a VaultDB cluster. docs/operate/troubleshooting.md says how to respond to each.
# To test this file: promtool test rules deploy/monitoring/alerts_test.yml
groups:
  - name: vaultdb
    rules:
      - alert: VaultdbNodeDown
        expr: up{job="vaultdb"} == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} is down"
          description: "Prometheus has had no response from {{ $labels.instance }} for 30 seconds. Writes continue while a majority of the voters runs."
          runbook: docs/operate/troubleshooting.md#a-node-is-down
      - alert: VaultdbNoLeader
        expr: max by (job) (vaultdb_server_is_leader) == 0
        for: 10s
        labels:
          severity: critical
        annotations:
          summary: "No node leads with a quorum"
          description: "No node of {{ $labels.job }} has led with a quorum for 10 seconds: writes and linearizable reads fail with no_leader."
          runbook: docs/operate/troubleshooting.md#the-cluster-has-lost-its-quorum
      - alert: VaultdbNodeWithoutLeader
        expr: vaultdb_server_has_leader == 0
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has no leader"
          description: "{{ $labels.instance }} has had no leader for 30 seconds. If the other nodes have one, it is disconnected from them."
          runbook: docs/operate/troubleshooting.md#one-node-has-no-leader
      - alert: VaultdbLeaderFlaps
        expr: max by (job) (increase(vaultdb_server_leader_changes_total[10m])) > 5
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The leader changes too often"
          description: "A node of {{ $labels.job }} saw {{ $value | humanize }} changes of leadership within 10 minutes."
          runbook: docs/operate/troubleshooting.md#the-leader-changes-often
      - alert: VaultdbTooFewVoters
        expr: max by (job) (vaultdb_raft_voters) < 3
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The cluster does not tolerate a failure"
          description: "The cluster has {{ $value }} voters. With fewer than three, the loss of one stops all writes."
          runbook: docs/operate/troubleshooting.md#the-cluster-has-too-few-voters
      - alert: VaultdbComponentUnhealthy
        expr: vaultdb_component_healthy == 0
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.component }} of {{ $labels.instance }} is not healthy"
          description: "The component {{ $labels.component }} has been degraded or failed for 30 seconds; GET /status on {{ $labels.instance }} has the reason."
          runbook: docs/operate/troubleshooting.md#a-component-is-not-healthy
      - alert: VaultdbComponentRestarts
        expr: increase(vaultdb_component_restarts_total[10m]) > 2
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.component }} of {{ $labels.instance }} restarts repeatedly"
          description: "{{ $labels.component }} was restarted {{ $value | humanize }} times within 10 minutes. The fourth failure within a minute stops the process."
          runbook: docs/operate/troubleshooting.md#a-component-is-not-healthy
      - alert: VaultdbReplicationLag
        expr: vaultdb_replication_lag_entries > 10000
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.peer }} lags behind"
          description: "{{ $labels.peer }} has been more than 10,000 log entries behind the leader for a minute, now {{ $value | humanize }}."
          runbook: docs/operate/troubleshooting.md#a-node-lags-behind
      - alert: VaultdbPeerUnreachable
        expr: vaultdb_replication_peer_reachable == 0 and on (instance) vaultdb_server_is_leader == 1
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: "The leader has no contact with {{ $labels.peer }}"
          description: "The leader has had no contact with {{ $labels.peer }} for 30 seconds."
          runbook: docs/operate/troubleshooting.md#a-node-is-down
      - alert: VaultdbSlowFsync
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(vaultdb_wal_fsync_duration_seconds_bucket[5m]))) > 0.1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} is slow"
          description: "The p99 of fsyncs of the Raft log on {{ $labels.instance }} is {{ $value | humanizeDuration }}."
          runbook: docs/operate/troubleshooting.md#writes-are-slow
      - alert: VaultdbDiskReadOnly
        expr: vaultdb_disk_read_only == 1
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has no room for values"
          description: "The disk of {{ $labels.instance }} is tight or paused. Values fail with out_of_space unless a majority has room."
          runbook: docs/operate/troubleshooting.md#a-disk-is-full
      - alert: VaultdbDiskSpaceLow
        expr: vaultdb_disk_free_bytes < 2147483648
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} is filling up"
          description: "{{ $value | humanize1024 }}B are left on the disk of {{ $labels.instance }}."
          runbook: docs/operate/troubleshooting.md#a-disk-is-full
      - alert: VaultdbIntegrityErrors
        expr: increase(vaultdb_integrity_errors_total[10m]) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} found corrupt data"
          description: "{{ $labels.instance }} found data whose checksum or hash does not match. It is never served."
          runbook: docs/operate/troubleshooting.md#a-node-found-corrupt-data
      - alert: VaultdbRepaired
        expr: time() - vaultdb_integrity_last_repair_timestamp_seconds < 3600
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has repaired its {{ $labels.part }}"
          description: "The {{ $labels.part }} of {{ $labels.instance }} was damaged, and was repaired from {{ $labels.source }}. Check its disk."
          runbook: docs/operate/troubleshooting.md#a-node-found-corrupt-data
      - alert: VaultdbRequestErrors
        expr: sum by (job, instance) (rate(vaultdb_http_requests_total{status=~"5.."}[5m])) / sum by (job, instance) (rate(vaultdb_http_requests_total[5m])) > 0.01
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} fails requests"
          description: "{{ $value | humanizePercentage }} of the requests to {{ $labels.instance }} end with a status of 500 or above."
          runbook: docs/operate/troubleshooting.md#requests-fail
      - alert: VaultdbProposalsFail
        expr: rate(vaultdb_raft_proposals_failed[5m]) > 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} fails writes"
          description: "{{ $value | humanize }} writes per second through {{ $labels.instance }} are not acknowledged."
          runbook: docs/operate/troubleshooting.md#requests-fail
      - alert: VaultdbConnectionLimit
        expr: vaultdb_connections_open / vaultdb_connections_max > 0.9 or increase(vaultdb_connections_over_limit_total[5m]) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is running out of connections"
          description: "The {{ $labels.port }} port of {{ $labels.instance }} has over 90 % of its connections open, or has turned clients away."
          runbook: docs/operate/troubleshooting.md#a-node-is-at-its-limit-of-connections
      - alert: VaultdbSecondCluster
        expr: vaultdb_server_is_second_cluster == 1
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has bootstrapped a second cluster"
          description: "{{ $labels.instance }} was started empty and without peers, and its old cluster keeps calling it. It has none of that cluster's keys."
          runbook: docs/operate/troubleshooting.md#a-node-has-bootstrapped-a-second-cluster
      - alert: VaultdbCertificateExpires
        expr: vaultdb_certificate_expiry_timestamp_seconds and on (job, instance) vaultdb_certificate_expiring == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The certificate of {{ $labels.instance }} must be renewed"
          description: "The certificate of {{ $labels.instance }}, or one of its issuers, is valid until {{ $value | humanizeTimestamp }}."
          runbook: docs/operate/troubleshooting.md#a-certificate-expires
      - alert: VaultdbTokenExpires
        expr: min by (job, token) (vaultdb_token_expiry_timestamp_seconds) < time() + 3 * 86400
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The token {{ $labels.token }} must be replaced"
          description: "The token {{ $labels.token }} is valid until {{ $value | humanizeTimestamp }}."
          runbook: docs/operate/troubleshooting.md#a-token-expires
      - alert: VaultdbQuotaAlmostFull
        expr: max by (job) (vaultdb_quota_fullest_ratio) > 0.9
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A quota is almost full"
          description: "{{ $value | humanizePercentage }} of a quota are used. Writes under its prefix will soon be refused."
          runbook: docs/operate/troubleshooting.md#a-quota-is-almost-full
      # Also while no node knows the lag, unless a copy makes progress.
      - alert: VaultdbStandbyLags
        expr: >-
          max by (job) (vaultdb_follow_phase{phase=~"copying|following"}) == 1
          unless min by (job) (vaultdb_follow_lag_seconds) <= 30
          unless max by (job) (changes(vaultdb_follow_copied_keys[2m])) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The standby {{ $labels.job }} lags behind its source"
          description: "For 2 minutes, no node of {{ $labels.job }} has been within 30 seconds of the source. A forced promotion would lose the writes since then."
          runbook: docs/operate/troubleshooting.md#a-standby-lags-behind
      - alert: VaultdbStandbyHalted
        expr: max by (job) (vaultdb_follow_phase{phase="halted"}) == 1
        labels:
          severity: critical
        annotations:
          summary: "The standby {{ $labels.job }} no longer follows its source"
          description: "Following has halted and does not resume by itself; vaultdb follow status has the reason."
          runbook: docs/operate/troubleshooting.md#following-has-halted
      - alert: VaultdbBackupTooOld
        expr: min by (job) (vaultdb_backup_age_seconds) > 60
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The continuous backup of {{ $labels.job }} is too old"
          description: "The last {{ $value | humanizeDuration }} cannot be restored; GET /status on the leader has the reason."
          runbook: docs/operate/troubleshooting.md#the-continuous-backup-is-too-old
      # No cluster with fewer than three zones survives the loss of each.
      - alert: VaultdbZoneLossNotSurvived
        expr: >-
          vaultdb_zone_loss_survived == 0
          and on (job, instance) vaultdb_server_is_leader == 1
          and on (job, instance) count by (job, instance) (vaultdb_zone_loss_survived) >= 3
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The cluster would not survive the loss of zone {{ $labels.lost_zone }}"
          description: "For 5 minutes, the reachable voters outside of {{ $labels.lost_zone }} have not formed a majority."
          runbook: docs/operate/troubleshooting.md#the-loss-of-a-zone-is-not-survived
