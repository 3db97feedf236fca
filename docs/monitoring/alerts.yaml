# Prometheus alert rules for the Raft store and the nodes. docs/manual/guides/monitoring.md says what to do about each alert.
groups:
- name: trierarch-raft
  rules:
  - alert: TrierarchRaftNoQuorum
    expr: trierarch_raft_has_quorum == 0
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.instance }} has no leader with a quorum, and cannot write."
  - alert: TrierarchRaftMasterStale
    expr: trierarch_master_stale == 1
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.instance }} cannot serve current data, and has sent its clients away."
  - alert: TrierarchRaftEncryptionFailing
    expr: trierarch_encryption_failing == 1 or trierarch_encryption_key_unavailable == 1
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "The KMS plugin of {{ $labels.instance }}, or a change of its data keys, is failing."
  - alert: TrierarchRaftVoterDown
    expr: trierarch_raft_members{role="voter"} > ignoring (role) trierarch_raft_responsive_voters
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "A voter does not respond to the leader {{ $labels.instance }}."
  - alert: TrierarchRaftReadOnly
    expr: trierarch_raft_read_only == 1
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.instance }} refuses writes, because its disk is full or has failed."
  - alert: TrierarchRaftDiskSpaceLow
    expr: trierarch_raft_disk_free_bytes < 2 ^ 30
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.instance }} has less than 1 GiB of free disk space."
  - alert: TrierarchRaftFrequentElections
    expr: changes(trierarch_raft_term[15m]) > 3
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.instance }} has seen more than three elections in 15 minutes."
  - alert: TrierarchRaftSlowDisk
    expr: histogram_quantile(0.99, rate(trierarch_raft_log_sync_duration_seconds_bucket[5m])) > 0.25
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "More than 1% of the log syncs on {{ $labels.instance }} take over 250 ms."
  - alert: TrierarchRaftSlowCommits
    expr: histogram_quantile(0.99, rate(trierarch_raft_proposal_duration_seconds_bucket[5m])) > 0.5
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "More than 1% of the writes through {{ $labels.instance }} take over 500 ms."
  - alert: TrierarchRaftWritesFailing
    expr: rate(trierarch_raft_proposals_failed_total[5m]) > 0
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "Writes through {{ $labels.instance }} keep failing in the store."
  - alert: TrierarchRaftPeerLagging
    expr: trierarch_raft_peer_lag_entries > 5000
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.peer }} is more than 5,000 entries behind the leader {{ $labels.instance }}."
  - alert: TrierarchRaftPeerRefused
    expr: trierarch_raft_refused_peers > 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.instance }} reaches a peer, but their handshake fails."
  - alert: TrierarchRaftVotingRestricted
    expr: trierarch_raft_voting_restricted == 1
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.instance }} may have lost log entries, and has not recovered them."
  - alert: TrierarchRaftBackupFailing
    expr: trierarch_raft_backup_failing == 1
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: "The scheduled backups of {{ $labels.instance }} fail."
  - alert: TrierarchRaftMetricsAbsent
    expr: absent(trierarch_raft_has_quorum)
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: "Prometheus cannot scrape any master."
- name: trierarch-nodes
  rules:
  - alert: TrierarchNodeStaleView
    expr: trierarch_node_problem{reason="StaleView"} == 1
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.node }} reaches a master, but does not receive changes."
  - alert: TrierarchNodeDiskFailed
    expr: trierarch_node_problem{reason="DiskFailed"} == 1
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.node }} cannot write to its data directory."
  - alert: TrierarchNodeNetworkUnavailable
    expr: trierarch_node_problem{condition="NetworkUnavailable"} == 1
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.node }} cannot set up its network: {{ $labels.reason }}."
  - alert: TrierarchNodeDegraded
    expr: trierarch_node_problem{condition="Degraded"} == 1
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.node }} is degraded: {{ $labels.reason }}."
- name: trierarch-components
  rules:
  - alert: TrierarchComponentUnhealthy
    expr: trierarch_component_healthy == 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "The component {{ $labels.component }} of {{ $labels.instance }} is failing or stalled."
# Only the leader has these series, so the rules drop the instance. If the target has a label `namespace` of its own,
# Prometheus renames that of the schedule to `exported_namespace`.
- name: trierarch-backups
  rules:
  - alert: TrierarchBackupFailing
    expr: max by (namespace, exported_namespace, schedule) (trierarch_backup_failing) == 1
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: "The backup schedule {{ or $labels.exported_namespace $labels.namespace }}/{{ $labels.schedule }} fails."
  - alert: TrierarchBackupOverdue
    expr: time() - max by (namespace, exported_namespace, schedule) (trierarch_backup_due_timestamp_seconds) > 6 * 3600
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: "The backup schedule {{ or $labels.exported_namespace $labels.namespace }}/{{ $labels.schedule }} is overdue."
