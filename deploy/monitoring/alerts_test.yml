# promtool test rules deploy/monitoring/alerts_test.yml
rule_files:
  - alerts.yml

evaluation_interval: 5s

tests:
  # A healthy cluster raises nothing.
  - name: healthy
    interval: 5s
    input_series:
      - {series: 'up{job="vaultdb",instance="node0:11000"}', values: '1x240'}
      - {series: 'vaultdb_server_has_leader{job="vaultdb",instance="node0:11000"}', values: '1x240'}
      - {series: 'vaultdb_server_is_leader{job="vaultdb",instance="node0:11000"}', values: '1x240'}
      - {series: 'vaultdb_server_leader_changes_total{job="vaultdb",instance="node0:11000"}', values: '1x240'}
      - {series: 'vaultdb_raft_voters{job="vaultdb",instance="node0:11000"}', values: '5x240'}
      - {series: 'vaultdb_component_healthy{job="vaultdb",instance="node0:11000",component="store"}', values: '1x240'}
      - {series: 'vaultdb_component_restarts_total{job="vaultdb",instance="node0:11000",component="store"}', values: '1x240'}
      - {series: 'vaultdb_replication_lag_entries{job="vaultdb",instance="node0:11000",peer="node1"}', values: '9x240'}
      - {series: 'vaultdb_replication_peer_reachable{job="vaultdb",instance="node0:11000",peer="node1"}', values: '1x240'}
      - {series: 'vaultdb_wal_fsync_duration_seconds_bucket{job="vaultdb",instance="node0:11000",le="0.001"}', values: '0+100x240'}
      - {series: 'vaultdb_wal_fsync_duration_seconds_bucket{job="vaultdb",instance="node0:11000",le="+Inf"}', values: '0+100x240'}
      - {series: 'vaultdb_disk_read_only{job="vaultdb",instance="node0:11000"}', values: '0x240'}
      - {series: 'vaultdb_disk_free_bytes{job="vaultdb",instance="node0:11000"}', values: '9000000000x240'}
      - {series: 'vaultdb_integrity_errors_total{job="vaultdb",instance="node0:11000"}', values: '0x240'}
      - {series: 'vaultdb_raft_proposals_failed{job="vaultdb",instance="node0:11000"}', values: '3x240'}
      - {series: 'vaultdb_http_requests_total{job="vaultdb",instance="node0:11000",status="200"}', values: '0+100x240'}
      - {series: 'vaultdb_http_requests_total{job="vaultdb",instance="node0:11000",status="503"}', values: '0+0x240'}
      - {series: 'vaultdb_token_expiry_timestamp_seconds{job="vaultdb",instance="node0:11000",token="deploy"}', values: '400000x240'}
      - {series: 'vaultdb_quota_fullest_ratio{job="vaultdb",instance="node0:11000"}', values: '0.85x240'}
      - {series: 'vaultdb_connections_open{job="vaultdb",instance="node0:11000",port="http"}', values: '300x240'}
      - {series: 'vaultdb_connections_max{job="vaultdb",instance="node0:11000",port="http"}', values: '341x240'}
      - {series: 'vaultdb_connections_over_limit_total{job="vaultdb",instance="node0:11000",port="http"}', values: '7x240'}
      - {series: 'vaultdb_server_is_second_cluster{job="vaultdb",instance="node0:11000"}', values: '0x240'}
      - {series: 'vaultdb_certificate_expiry_timestamp_seconds{job="vaultdb",instance="node0:11000"}', values: '1800000000x240'}
      - {series: 'vaultdb_certificate_expiring{job="vaultdb",instance="node0:11000"}', values: '0x240'}
    promql_expr_test:
      - expr: count(ALERTS) or vector(0)
        eval_time: 15m
        exp_samples:
          - {labels: '{}', value: 0}
  # Everything at once: each rule is raised, and by nothing else than its own series.
  - name: broken
    interval: 5s
    input_series:
      - {series: 'up{job="vaultdb",instance="node0:11000"}', values: '0x240'}
      - {series: 'vaultdb_server_has_leader{job="vaultdb",instance="node0:11000"}', values: '0x240'}
      - {series: 'vaultdb_server_is_leader{job="vaultdb",instance="node1:11000"}', values: '1x240'}
      - {series: 'vaultdb_server_leader_changes_total{job="vaultdb",instance="node0:11000"}', values: '0+1x240'}
      - {series: 'vaultdb_raft_voters{job="vaultdb",instance="node0:11000"}', values: '2x240'}
      - {series: 'vaultdb_component_healthy{job="vaultdb",instance="node0:11000",component="store"}', values: '0x240'}
      - {series: 'vaultdb_component_restarts_total{job="vaultdb",instance="node0:11000",component="store"}', values: '0+1x240'}
      - {series: 'vaultdb_replication_lag_entries{job="vaultdb",instance="node1:11000",peer="node2"}', values: '20000x240'}
      - {series: 'vaultdb_replication_peer_reachable{job="vaultdb",instance="node1:11000",peer="node2"}', values: '0x240'}
      - {series: 'vaultdb_wal_fsync_duration_seconds_bucket{job="vaultdb",instance="node0:11000",le="0.1"}', values: '0+1x240'}
      - {series: 'vaultdb_wal_fsync_duration_seconds_bucket{job="vaultdb",instance="node0:11000",le="0.5"}', values: '0+100x240'}
      - {series: 'vaultdb_wal_fsync_duration_seconds_bucket{job="vaultdb",instance="node0:11000",le="+Inf"}', values: '0+100x240'}
      - {series: 'vaultdb_disk_read_only{job="vaultdb",instance="node0:11000"}', values: '1x240'}
      - {series: 'vaultdb_disk_free_bytes{job="vaultdb",instance="node0:11000"}', values: '1000x240'}
      - {series: 'vaultdb_integrity_errors_total{job="vaultdb",instance="node0:11000"}', values: '0+1x240'}
      - {series: 'vaultdb_integrity_last_repair_timestamp_seconds{job="vaultdb",instance="node0:11000",part="state",source="node1"}', values: '600x240'}
      - {series: 'vaultdb_raft_proposals_failed{job="vaultdb",instance="node0:11000"}', values: '0+100x240'}
      - {series: 'vaultdb_http_requests_total{job="vaultdb",instance="node0:11000",status="200"}', values: '0+90x240'}
      - {series: 'vaultdb_http_requests_total{job="vaultdb",instance="node0:11000",status="503"}', values: '0+10x240'}
      - {series: 'vaultdb_connections_open{job="vaultdb",instance="node0:11000",port="http"}', values: '341x240'}
      - {series: 'vaultdb_connections_max{job="vaultdb",instance="node0:11000",port="http"}', values: '341x240'}
      - {series: 'vaultdb_connections_over_limit_total{job="vaultdb",instance="node0:11000",port="http"}', values: '0+1x240'}
      - {series: 'vaultdb_server_is_second_cluster{job="vaultdb",instance="node0:11000"}', values: '1x240'}
      - {series: 'vaultdb_certificate_expiry_timestamp_seconds{job="vaultdb",instance="node0:11000"}', values: '1800000000x240'}
      - {series: 'vaultdb_certificate_expiring{job="vaultdb",instance="node0:11000"}', values: '1x240'}
      - {series: 'vaultdb_token_expiry_timestamp_seconds{job="vaultdb",instance="node0:11000",token="deploy"}', values: '200000x240'}
      - {series: 'vaultdb_quota_fullest_ratio{job="vaultdb",instance="node0:11000"}', values: '0.95x240'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="VaultdbCertificateExpires"}', value: 1}
          - {labels: '{alertname="VaultdbComponentRestarts"}', value: 1}
          - {labels: '{alertname="VaultdbComponentUnhealthy"}', value: 1}
          - {labels: '{alertname="VaultdbConnectionLimit"}', value: 1}
          - {labels: '{alertname="VaultdbDiskReadOnly"}', value: 1}
          - {labels: '{alertname="VaultdbDiskSpaceLow"}', value: 1}
          - {labels: '{alertname="VaultdbIntegrityErrors"}', value: 1}
          - {labels: '{alertname="VaultdbLeaderFlaps"}', value: 1}
          - {labels: '{alertname="VaultdbNodeDown"}', value: 1}
          - {labels: '{alertname="VaultdbNodeWithoutLeader"}', value: 1}
          - {labels: '{alertname="VaultdbPeerUnreachable"}', value: 1}
          - {labels: '{alertname="VaultdbProposalsFail"}', value: 1}
          - {labels: '{alertname="VaultdbQuotaAlmostFull"}', value: 1}
          - {labels: '{alertname="VaultdbRepaired"}', value: 1}
          - {labels: '{alertname="VaultdbReplicationLag"}', value: 1}
          - {labels: '{alertname="VaultdbRequestErrors"}', value: 1}
          - {labels: '{alertname="VaultdbSecondCluster"}', value: 1}
          - {labels: '{alertname="VaultdbSlowFsync"}', value: 1}
          - {labels: '{alertname="VaultdbTokenExpires"}', value: 1}
          - {labels: '{alertname="VaultdbTooFewVoters"}', value: 1}
    alert_rule_test:
      # Words, not only names: what an operator reads.
      - alertname: VaultdbNodeDown
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: vaultdb, instance: 'node0:11000', severity: critical}
            exp_annotations:
              summary: "node0:11000 is down"
              description: "Prometheus has had no response from node0:11000 for 30 seconds. Writes continue while a majority of the voters runs."
              runbook: docs/operate/troubleshooting.md#a-node-is-down
      # Not before its time.
      - alertname: VaultdbTooFewVoters
        eval_time: 55s
        exp_alerts: []
  # A leader that no quorum follows, and a follower that still hears of it.
  - name: without a quorum
    interval: 5s
    input_series:
      - {series: 'vaultdb_server_has_leader{job="vaultdb",instance="node0:11000"}', values: '0x240'}
      - {series: 'vaultdb_server_is_leader{job="vaultdb",instance="node0:11000"}', values: '0x240'}
      - {series: 'vaultdb_server_has_leader{job="vaultdb",instance="node1:11000"}', values: '1x240'}
      - {series: 'vaultdb_server_is_leader{job="vaultdb",instance="node1:11000"}', values: '0x240'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples:
          - {labels: '{alertname="VaultdbNoLeader"}', value: 1}
          - {labels: '{alertname="VaultdbNodeWithoutLeader"}', value: 1}
    alert_rule_test:
      - alertname: VaultdbNoLeader
        eval_time: 1m
        exp_alerts:
          - exp_labels: {job: vaultdb, severity: critical}
            exp_annotations:
              summary: "No node leads with a quorum"
              description: "No node of vaultdb has led with a quorum for 10 seconds: writes and linearizable reads fail with no_leader."
              runbook: docs/operate/troubleshooting.md#the-cluster-has-lost-its-quorum
  # Each job is one case. What is unknown must not pass for healthy.
  - name: standbys
    interval: 5s
    input_series:
      - {series: 'vaultdb_follow_phase{job="close",instance="node0:11000",phase="following"}', values: '1x240'}
      - {series: 'vaultdb_follow_phase{job="close",instance="node0:11000",phase="halted"}', values: '0x240'}
      - {series: 'vaultdb_follow_lag_seconds{job="close",instance="node0:11000"}', values: '0.2x240'}
      - {series: 'vaultdb_follow_lag_seconds{job="close",instance="node1:11000"}', values: '90x240'}
      - {series: 'vaultdb_follow_phase{job="behind",instance="node0:11000",phase="following"}', values: '1x240'}
      - {series: 'vaultdb_follow_lag_seconds{job="behind",instance="node0:11000"}', values: '0+5x240'}
      - {series: 'vaultdb_follow_phase{job="unknown",instance="node0:11000",phase="following"}', values: '1x240'}
      - {series: 'vaultdb_follow_phase{job="copying",instance="node0:11000",phase="copying"}', values: '1x240'}
      - {series: 'vaultdb_follow_copied_keys{job="copying",instance="node0:11000"}', values: '0+1000x240'}
      - {series: 'vaultdb_follow_phase{job="stuck",instance="node0:11000",phase="copying"}', values: '1x240'}
      - {series: 'vaultdb_follow_copied_keys{job="stuck",instance="node0:11000"}', values: '1000x240'}
      - {series: 'vaultdb_follow_phase{job="halted",instance="node0:11000",phase="halted"}', values: '1x240'}
      - {series: 'vaultdb_follow_phase{job="stopped",instance="node0:11000",phase="stopped"}', values: '1x240'}
      - {series: 'vaultdb_follow_phase{job="writable",instance="node0:11000",phase="none"}', values: '1x240'}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="VaultdbStandbyHalted",job="halted"}', value: 1}
          - {labels: '{alertname="VaultdbStandbyLags",job="behind"}', value: 1}
          - {labels: '{alertname="VaultdbStandbyLags",job="stuck"}', value: 1}
          - {labels: '{alertname="VaultdbStandbyLags",job="unknown"}', value: 1}
  - name: backups
    interval: 5s
    input_series:
      - {series: 'vaultdb_backup_age_seconds{job="fresh",instance="node0:11000"}', values: '9x240'}
      - {series: 'vaultdb_backup_age_seconds{job="fresh",instance="node1:11000"}', values: '0+5x240'}
      - {series: 'vaultdb_backup_age_seconds{job="old",instance="node0:11000"}', values: '0+5x240'}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="VaultdbBackupTooOld",job="old"}', value: 1}
  - name: zones
    interval: 5s
    input_series:
      - {series: 'vaultdb_server_is_leader{job="spread",instance="node0:11000"}', values: '1x240'}
      - {series: 'vaultdb_zone_loss_survived{job="spread",instance="node0:11000",lost_zone="a"}', values: '1x240'}
      - {series: 'vaultdb_zone_loss_survived{job="spread",instance="node0:11000",lost_zone="b"}', values: '1x240'}
      - {series: 'vaultdb_zone_loss_survived{job="spread",instance="node0:11000",lost_zone="c"}', values: '1x240'}
      - {series: 'vaultdb_server_is_leader{job="uneven",instance="node0:11000"}', values: '1x240'}
      - {series: 'vaultdb_zone_loss_survived{job="uneven",instance="node0:11000",lost_zone="a"}', values: '0x240'}
      - {series: 'vaultdb_zone_loss_survived{job="uneven",instance="node0:11000",lost_zone="b"}', values: '1x240'}
      - {series: 'vaultdb_zone_loss_survived{job="uneven",instance="node0:11000",lost_zone="c"}', values: '1x240'}
      - {series: 'vaultdb_server_is_leader{job="two",instance="node0:11000"}', values: '1x240'}
      - {series: 'vaultdb_zone_loss_survived{job="two",instance="node0:11000",lost_zone="a"}', values: '0x240'}
      - {series: 'vaultdb_zone_loss_survived{job="two",instance="node0:11000",lost_zone="b"}', values: '1x240'}
      - {series: 'vaultdb_server_is_leader{job="follower",instance="node0:11000"}', values: '0x240'}
      - {series: 'vaultdb_zone_loss_survived{job="follower",instance="node0:11000",lost_zone="a"}', values: '0x240'}
      - {series: 'vaultdb_zone_loss_survived{job="follower",instance="node0:11000",lost_zone="b"}', values: '0x240'}
      - {series: 'vaultdb_zone_loss_survived{job="follower",instance="node0:11000",lost_zone="c"}', values: '0x240'}
    promql_expr_test:
      - expr: count by (alertname, job, lost_zone) (ALERTS{alertstate="firing",alertname!="VaultdbNoLeader"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="VaultdbZoneLossNotSurvived",job="uneven",lost_zone="a"}', value: 1}
