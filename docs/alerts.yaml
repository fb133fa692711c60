# Prometheus alert rules for Synod. Use one job for each cluster, with a name that starts with synod.
# docs/metrics.md describes the metrics. A running node's webhook (--webhook) reports most of these conditions too.
groups:
  - name: synod-cluster
    rules:
      - alert: SynodNobodyLeads
        expr: max by (job) (synod_is_leader) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }} has no leader and accepts no writes"
          description: "Read /status on any node. The usual causes are a lost quorum and an unreachable RPC endpoint."
      - alert: SynodWritesStalled
        expr: synod_writes_stalled == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} does not see the cluster commit writes"
          description: "The field missing in its /status gives the cause and the remedy."
      - alert: SynodTwoLeaders
        expr: sum by (job) (synod_is_leader) > 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }}: {{ $value }} nodes report that they are the leader"
          description: "Only the leader of the later term can commit. Check the other node's network."
      - alert: SynodElectedUnasked
        expr: increase(synod_engine_timer_elections_total[10m]) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: Raft started an election on its own timer"
          description: "This is a bug in Synod, but it cannot give a term two leaders. Report it with the node's log."
      - alert: SynodWrongEntry
        # The first clause catches a new series, which has no increase yet.
        expr: (synod_alarms_total unless synod_alarms_total offset 10m) or increase(synod_alarms_total[10m]) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} ignored an invalid log entry ({{ $labels.kind }})"
          description: "The leader that wrote it may be compromised. See alarms in /status, and GET /proofs."
  - name: synod-node
    rules:
      - alert: SynodNodeSilent
        expr: up{job=~"synod.*"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is down"
          description: "The cluster continues while it has a quorum. Restart the node; it catches up automatically."
      - alert: SynodLogStopped
        expr: synod_log_stopped == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has stopped replicating the log"
          description: "Read log.fault in /status, then Disk problems in docs/operate.md."
      - alert: SynodDiskFull
        expr: synod_disk_full == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is read-only because its disk is full"
          description: "Free some space. The node resumes without a restart."
      - alert: SynodEvidenceEnds
        expr: synod_evidence_expires_timestamp_seconds - time() < 3600
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} loses its vote within an hour"
          description: "Its registration was not renewed. Check its log, gas, RPC endpoint and guest agent."
      - alert: SynodRenewalFails
        expr: increase(synod_evidence_renewals_total{outcome="failed"}[1h]) > 2
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot renew its registration"
          description: "Its log has the cause and the expiry time."
      - alert: SynodTcbUpdateNeeded
        expr: synod_tcb_update_needed == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: Intel's current or coming TCB level demotes this platform"
          description: "Update the host's firmware, microcode and TDX module. tcb in /status has the deadline; see docs/tcb-updates.md."
      - alert: SynodTcbDeadlineNear
        expr: synod_tcb_deadline_timestamp_seconds - time() < 1209600
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} will be rejected by the other members within 14 days"
          description: "Its platform is below Intel's TCB level. Update the host and restart the CVM; see docs/tcb-updates.md."
      - alert: SynodUpgradePending
        expr: synod_hashes_pending > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} will admit a new compose file or image when its delay ends"
          description: "Inspect it, or leave the cluster before then. GET /admission has the hash and the time."
      - alert: SynodAllowedHashesUnreadable
        expr: synod_hashes_unreadable == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot see which hashes the contract adds or removes"
          description: "Its RPC endpoints must serve eth_getLogs and agree. Its log has the cause."
      - alert: SynodGasLow
        expr: synod_gas_low == 1 or synod_gas_elections_left < 10
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has less gas than a month of renewals and ten restarts take"
          description: "Send ether to the wallet_address in its /status."
      - alert: SynodChainSilent
        expr: synod_chain_reachable == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot reach the chain"
          description: "The current leader continues, but elections need the chain. See chain.why in /status."
      - alert: SynodMuted
        expr: synod_muted == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has been recovering for ten minutes"
          description: "It does not vote until it has caught up. Its /status shows what it is waiting for."
      - alert: SynodBehind
        expr: max by (job) (synod_applied_index) - on (job) group_right () synod_applied_index > 10000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is {{ $value }} entries behind"
          description: "Its disk or network is too slow for the cluster's write rate."
      - alert: SynodHeldBack
        expr: min_over_time(synod_messages_held_back[10m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot deliver some messages in causal order"
          description: "An earlier message is missing. Check whether a member is down."
  - name: synod-anchors
    rules:
      - alert: SynodAnchorOverdue
        expr: max by (job) (synod_anchor_overdue) == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }}: the anchor is overdue, so a rollback of all disks could undo more writes"
          description: "See anchor.error in the leader's /status. Check its gas, its RPC endpoints and its host."
      - alert: SynodAnchorConflict
        expr: synod_anchor_conflict == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has a log that does not contain the anchor"
          description: "Its disk may have been rolled back. See its /status and docs/anchors.md."
  - name: synod-backups
    rules:
      - alert: SynodBackupOverdue
        expr: max by (job) (synod_backup_overdue) == 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }}: the scheduled backup is overdue"
          description: "Read error in the leader's GET /backups, and check the bucket and its credentials."
      - alert: SynodBackupFailed
        expr: synod_backup_failed == 1
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot list, store or delete backups"
          description: "Read error in its GET /backups, and check the bucket and its credentials."
  - name: synod-kv
    rules:
      - alert: SynodStoreFull
        expr: max by (job) (synod_kv_no_space) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }}: the key-value store has raised NOSPACE and refuses puts"
          description: "Delete keys and compact, or raise the quota with synod app quotas. Then run etcdctl alarm disarm."
      - alert: SynodMemoryFull
        expr: max by (job) (synod_memory_full) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }}: the store fills a member's memory and refuses puts"
          description: "Delete keys, or give more memory to the node that synod status names."
      - alert: SynodNamespaceFull
        expr: max by (job) (synod_kv_namespaces_no_space) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: an application's namespace is full and refuses puts"
          description: "The application must delete keys and disarm its alarm. Or raise the quota with synod app."
      - alert: SynodStoreNearlyFull
        expr: max by (job) (synod_kv_size_bytes) > 0.8 * max by (job) (synod_kv_quota_bytes)
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: the key-value store has used 80% of its quota"
          description: "Delete keys, shorten --kv-retention, or raise the quota with synod app quotas."
