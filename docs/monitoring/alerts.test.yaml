# Run with `promtool test rules`. In each test, the cluster is healthy for 20 minutes and then has the fault.
rule_files: [alerts.yaml]
tests:
- interval: 1m
  input_series:
  - {series: 'trierarch_raft_has_quorum{instance="m1"}', values: 1x20 0x40}
  alert_rule_test:
  - {alertname: TrierarchRaftNoQuorum, eval_time: 20m, exp_alerts: []}
  - alertname: TrierarchRaftNoQuorum
    eval_time: 40m
    exp_alerts:
    - exp_labels: {severity: critical, instance: m1}
      exp_annotations: {summary: "m1 has no leader with a quorum, and cannot write."}
- interval: 1m
  input_series:
  - {series: 'trierarch_raft_members{instance="m1",role="voter"}', values: 3x20 3x40}
  - {series: 'trierarch_raft_responsive_voters{instance="m1"}', values: 3x20 2x40}
  alert_rule_test:
  - {alertname: TrierarchRaftVoterDown, eval_time: 20m, exp_alerts: []}
  - alertname: TrierarchRaftVoterDown
    eval_time: 40m
    exp_alerts:
    - exp_labels: {severity: warning, instance: m1}
      exp_annotations: {summary: "A voter does not respond to the leader m1."}
- interval: 1m
  input_series:
  - {series: 'trierarch_raft_read_only{instance="m1"}', values: 0x20 1x40}
  alert_rule_test:
  - {alertname: TrierarchRaftReadOnly, eval_time: 20m, exp_alerts: []}
  - alertname: TrierarchRaftReadOnly
    eval_time: 40m
    exp_alerts:
    - exp_labels: {severity: critical, instance: m1}
      exp_annotations: {summary: "m1 refuses writes, because its disk is full or has failed."}
- interval: 1m
  input_series:
  - {series: 'trierarch_raft_disk_free_bytes{instance="m1"}', values: 2000000000x20 900000000x40}
  alert_rule_test:
  - {alertname: TrierarchRaftDiskSpaceLow, eval_time: 20m, exp_alerts: []}
  - alertname: TrierarchRaftDiskSpaceLow
    eval_time: 40m
    exp_alerts:
    - exp_labels: {severity: warning, instance: m1}
      exp_annotations: {summary: "m1 has less than 1 GiB of free disk space."}
- interval: 1m
  input_series:
  - {series: 'trierarch_raft_term{instance="m1"}', values: 1x5 2 3 4x12 5+1x40}
  alert_rule_test:
  - {alertname: TrierarchRaftFrequentElections, eval_time: 20m, exp_alerts: []}
  - alertname: TrierarchRaftFrequentElections
    eval_time: 40m
    exp_alerts:
    - exp_labels: {severity: warning, instance: m1}
      exp_annotations: {summary: "m1 has seen more than three elections in 15 minutes."}
- interval: 1m
  input_series:
  - {series: 'trierarch_raft_log_sync_duration_seconds_bucket{instance="m1",le="0.25"}', values: 0+60x20 1200x40}
  - {series: 'trierarch_raft_log_sync_duration_seconds_bucket{instance="m1",le="0.5"}', values: 0+60x61}
  - {series: 'trierarch_raft_log_sync_duration_seconds_bucket{instance="m1",le="+Inf"}', values: 0+60x61}
  alert_rule_test:
  - {alertname: TrierarchRaftSlowDisk, eval_time: 20m, exp_alerts: []}
  - alertname: TrierarchRaftSlowDisk
    eval_time: 40m
    exp_alerts:
    - exp_labels: {severity: warning, instance: m1}
      exp_annotations: {summary: "More than 1% of the log syncs on m1 take over 250 ms."}
- interval: 1m
  input_series:
  - {series: 'trierarch_raft_proposal_duration_seconds_bucket{instance="m1",le="0.5"}', values: 0+60x20 1200x40}
  - {series: 'trierarch_raft_proposal_duration_seconds_bucket{instance="m1",le="1.0"}', values: 0+60x61}
  - {series: 'trierarch_raft_proposal_duration_seconds_bucket{instance="m1",le="+Inf"}', values: 0+60x61}
  alert_rule_test:
  - {alertname: TrierarchRaftSlowCommits, eval_time: 20m, exp_alerts: []}
  - alertname: TrierarchRaftSlowCommits
    eval_time: 40m
    exp_alerts:
    - exp_labels: {severity: warning, instance: m1}
      exp_annotations: {summary: "More than 1% of the writes through m1 take over 500 ms."}
- interval: 1m
  input_series:
  - {series: 'trierarch_raft_proposals_failed_total{instance="m1"}', values: 0x5 9x14 10+1x40}
  alert_rule_test:
  - {alertname: TrierarchRaftWritesFailing, eval_time: 20m, exp_alerts: []}
  - alertname: TrierarchRaftWritesFailing
    eval_time: 40m
    exp_alerts:
    - exp_labels: {severity: warning, instance: m1}
      exp_annotations: {summary: "Writes through m1 keep failing in the store."}
- interval: 1m
  input_series:
  - {series: 'trierarch_raft_peer_lag_entries{instance="m1",peer="m2"}', values: 40x20 9000x40}
  alert_rule_test:
  - {alertname: TrierarchRaftPeerLagging, eval_time: 20m, exp_alerts: []}
  - alertname: TrierarchRaftPeerLagging
    eval_time: 40m
    exp_alerts:
    - exp_labels: {severity: warning, instance: m1, peer: m2}
      exp_annotations: {summary: "m2 is more than 5,000 entries behind the leader m1."}
- interval: 1m
  input_series:
  - {series: 'trierarch_raft_refused_peers{instance="m1"}', values: 0x20 1x40}
  alert_rule_test:
  - {alertname: TrierarchRaftPeerRefused, eval_time: 20m, exp_alerts: []}
  - alertname: TrierarchRaftPeerRefused
    eval_time: 40m
    exp_alerts:
    - exp_labels: {severity: warning, instance: m1}
      exp_annotations: {summary: "m1 reaches a peer, but their handshake fails."}
- interval: 1m
  input_series:
  - {series: 'trierarch_raft_voting_restricted{instance="m1"}', values: 0x20 1x40}
  alert_rule_test:
  - {alertname: TrierarchRaftVotingRestricted, eval_time: 20m, exp_alerts: []}
  - alertname: TrierarchRaftVotingRestricted
    eval_time: 40m
    exp_alerts:
    - exp_labels: {severity: warning, instance: m1}
      exp_annotations: {summary: "m1 may have lost log entries, and has not recovered them."}
- interval: 1m
  input_series:
  - {series: 'trierarch_raft_backup_failing{instance="m1"}', values: 0x20 1x40}
  alert_rule_test:
  - {alertname: TrierarchRaftBackupFailing, eval_time: 20m, exp_alerts: []}
  - alertname: TrierarchRaftBackupFailing
    eval_time: 40m
    exp_alerts:
    - exp_labels: {severity: warning, instance: m1}
      exp_annotations: {summary: "The scheduled backups of m1 fail."}
- interval: 1m
  input_series:
  - {series: 'trierarch_raft_has_quorum{instance="m1"}', values: 1x20}
  alert_rule_test:
  - {alertname: TrierarchRaftMetricsAbsent, eval_time: 20m, exp_alerts: []}
  - alertname: TrierarchRaftMetricsAbsent
    eval_time: 40m
    exp_alerts:
    - exp_labels: {severity: critical}
      exp_annotations: {summary: "Prometheus cannot scrape any master."}
- interval: 1m
  input_series:
  - {series: 'trierarch_node_problem{node="n1",condition="Ready",reason="StaleView"}', values: 0x20 1x40}
  alert_rule_test:
  - {alertname: TrierarchNodeStaleView, eval_time: 20m, exp_alerts: []}
  - alertname: TrierarchNodeStaleView
    eval_time: 40m
    exp_alerts:
    - exp_labels: {severity: critical, node: n1, condition: Ready, reason: StaleView}
      exp_annotations: {summary: "n1 reaches a master, but does not receive changes."}
- interval: 1m
  input_series:
  - {series: 'trierarch_node_problem{node="n1",condition="NetworkUnavailable",reason="PolicyRulesFailed"}', values: 0x20 1x40}
  alert_rule_test:
  - {alertname: TrierarchNodeNetworkUnavailable, eval_time: 20m, exp_alerts: []}
  - alertname: TrierarchNodeNetworkUnavailable
    eval_time: 40m
    exp_alerts:
    - exp_labels: {severity: critical, node: n1, condition: NetworkUnavailable, reason: PolicyRulesFailed}
      exp_annotations: {summary: "n1 cannot set up its network: PolicyRulesFailed."}
- interval: 1m
  input_series:
  - {series: 'trierarch_node_problem{node="n1",condition="Degraded",reason="ProxyFailed"}', values: 0x20 1x40}
  alert_rule_test:
  - {alertname: TrierarchNodeDegraded, eval_time: 20m, exp_alerts: []}
  - alertname: TrierarchNodeDegraded
    eval_time: 40m
    exp_alerts:
    - exp_labels: {severity: warning, node: n1, condition: Degraded, reason: ProxyFailed}
      exp_annotations: {summary: "n1 is degraded: ProxyFailed."}
- interval: 1m
  input_series:
  - {series: 'trierarch_master_stale{instance="m1"}', values: 0x20 1x40}
  alert_rule_test:
  - {alertname: TrierarchRaftMasterStale, eval_time: 20m, exp_alerts: []}
  - alertname: TrierarchRaftMasterStale
    eval_time: 40m
    exp_alerts:
    - exp_labels: {severity: critical, instance: m1}
      exp_annotations: {summary: "m1 cannot serve current data, and has sent its clients away."}
- interval: 1m
  input_series:
  - {series: 'trierarch_encryption_failing{instance="m1"}', values: 0x20 1x40}
  alert_rule_test:
  - {alertname: TrierarchRaftEncryptionFailing, eval_time: 20m, exp_alerts: []}
  - alertname: TrierarchRaftEncryptionFailing
    eval_time: 40m
    exp_alerts:
    - exp_labels: {severity: warning, instance: m1}
      exp_annotations: {summary: "The KMS plugin of m1, or a change of its data keys, is failing."}
- interval: 1m
  input_series:
  - {series: 'trierarch_node_problem{node="n1",condition="Ready",reason="DiskFailed"}', values: 0x20 1x40}
  alert_rule_test:
  - {alertname: TrierarchNodeDiskFailed, eval_time: 20m, exp_alerts: []}
  - alertname: TrierarchNodeDiskFailed
    eval_time: 40m
    exp_alerts:
    - exp_labels: {severity: critical, node: n1, condition: Ready, reason: DiskFailed}
      exp_annotations: {summary: "n1 cannot write to its data directory."}
- interval: 1m
  input_series:
  - {series: 'trierarch_backup_failing{instance="m1",namespace="shop",schedule="daily"}', values: 0x20 1x40}
  alert_rule_test:
  - {alertname: TrierarchBackupFailing, eval_time: 20m, exp_alerts: []}
  - alertname: TrierarchBackupFailing
    eval_time: 40m
    exp_alerts:
    - exp_labels: {severity: warning, namespace: shop, schedule: daily}
      exp_annotations: {summary: "The backup schedule shop/daily fails."}
- interval: 1m
  input_series:
  - series: 'trierarch_backup_due_timestamp_seconds{namespace="default",exported_namespace="shop",schedule="daily"}'
    values: 1200x400
  alert_rule_test:
  - {alertname: TrierarchBackupOverdue, eval_time: 380m, exp_alerts: []}
  - alertname: TrierarchBackupOverdue
    eval_time: 390m
    exp_alerts:
    - exp_labels: {severity: critical, namespace: default, exported_namespace: shop, schedule: daily}
      exp_annotations: {summary: "The backup schedule shop/daily is overdue."}
- interval: 1m
  input_series:
  - {series: 'trierarch_component_healthy{instance="m1",component="scheduler"}', values: 1x20 0x40}
  alert_rule_test:
  - {alertname: TrierarchComponentUnhealthy, eval_time: 20m, exp_alerts: []}
  - alertname: TrierarchComponentUnhealthy
    eval_time: 40m
    exp_alerts:
    - exp_labels: {severity: warning, instance: m1, component: scheduler}
      exp_annotations: {summary: "The component scheduler of m1 is failing or stalled."}
