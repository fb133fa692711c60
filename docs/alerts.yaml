# Prometheus alert rules for Synod. Use one job for each cluster, with a name that starts with synod.
# Each `runbook` names the section with the remedy, and docs/reference/metrics.md describes the metrics.
# A running node's webhook (--webhook) reports most of these conditions too.
groups:
  - name: synod-cluster
    rules:
      - alert: SynodNobodyLeads
        expr: max by (job) (synod_is_leader) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }} has no leader and accepts no writes"
          description: "synod status on any node gives the cause. The usual one is a lost quorum."
          runbook: docs/cluster/alerts.md#synodnobodyleads
      - alert: SynodWritesStalled
        expr: synod_writes_stalled == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} does not see the cluster commit writes"
          description: "The field missing in its /status gives the cause and the remedy."
          runbook: docs/cluster/alerts.md#synodwritesstalled
      - alert: SynodTwoLeaders
        expr: sum by (job) (synod_is_leader) > 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }}: {{ $value }} nodes report that they are the leader"
          description: "Only the leader of the later term can commit. Check the other node's network."
          runbook: docs/cluster/alerts.md#synodtwoleaders
      - alert: SynodElectedUnasked
        expr: increase(synod_engine_timer_elections_total[10m]) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: Raft started an election on its own timer"
          description: "This is a bug in Synod, but it cannot give a term two leaders. Report it with the node's log."
          runbook: docs/cluster/alerts.md#synodelectedunasked
      - alert: SynodWrongEntry
        # The first clause catches a new series, which has no increase yet.
        expr: (synod_alarms_total unless synod_alarms_total offset 10m) or increase(synod_alarms_total[10m]) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} ignored an invalid log entry ({{ $labels.kind }})"
          description: "The leader that wrote it may be compromised. See alarms in /status, and GET /proofs."
          runbook: docs/cluster/alerts.md#synodwrongentry
  - name: synod-node
    rules:
      - alert: SynodNodeSilent
        expr: up{job=~"synod.*"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is down"
          description: "The cluster continues while it has a quorum. synod deploy starts a stopped CVM."
          runbook: docs/cluster/alerts.md#synodnodesilent
      - alert: SynodLogStopped
        expr: synod_log_stopped == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has stopped replicating the log"
          description: "Its disk has failed or its log has diverged. log.fault in its /status says which."
          runbook: docs/cluster/alerts.md#synodlogstopped
      - alert: SynodDiskFull
        expr: synod_disk_full == 1 or synod_disk_free_bytes < 256 * 1024 * 1024
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has under 256 MiB of free disk space, or is read-only because its disk is full"
          description: "Raise disk in deploy.toml, and run synod deploy. The other nodes' disks may be nearly full too."
          runbook: docs/cluster/alerts.md#synoddiskfull
      - alert: SynodEvidenceEnds
        expr: synod_evidence_expires_timestamp_seconds - time() < 3600
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} loses its vote within an hour"
          description: "Its registration was not renewed. Check its log, gas, RPC endpoint and guest agent."
          runbook: docs/cluster/alerts.md#synodevidenceends
      - alert: SynodRenewalFails
        expr: increase(synod_evidence_renewals_total{outcome="failed"}[1h]) > 2
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot renew its registration"
          description: "Its log has the cause and the expiry time."
          runbook: docs/cluster/alerts.md#synodrenewalfails
      - alert: SynodTcbUpdateNeeded
        expr: synod_tcb_update_needed == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: Intel's current or coming TCB level demotes this platform"
          description: "Update the host's firmware, microcode and TDX module. tcb in /status has the deadline; see docs/cluster/tcb-updates.md."
          runbook: docs/cluster/alerts.md#synodtcbupdateneeded
      - alert: SynodTcbDeadlineNear
        expr: synod_tcb_deadline_timestamp_seconds - time() < 1209600
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} will be rejected by the other members within 14 days"
          description: "Its platform is below Intel's TCB level. Update the host and restart the CVM; see docs/cluster/tcb-updates.md."
          runbook: docs/cluster/alerts.md#synodtcbdeadlinenear
      - alert: SynodUpgradePending
        expr: synod_hashes_pending > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} will admit a new compose file or image when its delay ends"
          description: "Inspect it, or leave the cluster before then. GET /admission has the hash and the time."
          runbook: docs/cluster/alerts.md#synodupgradepending
      - alert: SynodAllowedHashesUnreadable
        expr: synod_hashes_unreadable == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot see which hashes the contract adds or removes"
          description: "Its RPC endpoints must serve eth_getLogs and agree. Its log has the cause."
          runbook: docs/cluster/alerts.md#synodallowedhashesunreadable
      - alert: SynodGasLow
        expr: synod_gas_low == 1 or synod_gas_elections_left < 10
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has less gas than a month of renewals and ten restarts take"
          description: "Run synod deploy --top-up, or synod contract fund."
          runbook: docs/cluster/alerts.md#synodgaslow
      - alert: SynodChainSilent
        expr: synod_chain_reachable == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot reach the chain"
          description: "Writes continue, but a node that restarts cannot rejoin. See chain.why in /status."
          runbook: docs/cluster/alerts.md#synodchainsilent
      - alert: SynodMuted
        expr: synod_muted == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has been recovering for ten minutes"
          description: "It does not vote until it has caught up. Its /status shows what it is waiting for."
          runbook: docs/cluster/alerts.md#synodmuted
      - alert: SynodBehind
        expr: max by (job) (synod_applied_index) - on (job) group_right () synod_applied_index > 10000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is {{ $value }} entries behind"
          description: "Its disk or network is too slow for the cluster's write rate."
          runbook: docs/cluster/alerts.md#synodbehind
      - alert: SynodHeldBack
        expr: min_over_time(synod_messages_held_back[10m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot deliver some messages in causal order"
          description: "An earlier message is missing. Check whether a member is down."
          runbook: docs/cluster/alerts.md#synodheldback
  - name: synod-anchors
    rules:
      - alert: SynodAnchorOverdue
        expr: max by (job) (synod_anchor_overdue) == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }}: the anchor is overdue, so a rollback of all disks could undo more writes"
          description: "See anchor.error in the leader's /status. Check its gas, its RPC endpoints and its host."
          runbook: docs/cluster/alerts.md#synodanchoroverdue
      - alert: SynodAnchorConflict
        expr: synod_anchor_conflict == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has a log that does not contain the anchor"
          description: "Its disk may have been rolled back. See its /status and docs/cluster/anchors.md."
          runbook: docs/cluster/alerts.md#synodanchorconflict
  - name: synod-backups
    rules:
      - alert: SynodBackupOverdue
        expr: max by (job) (synod_backup_overdue) == 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }}: the scheduled backup is overdue"
          description: "Read error in the leader's GET /backups, and check the bucket and its credentials."
          runbook: docs/cluster/alerts.md#synodbackupoverdue
      - alert: SynodBackupFailed
        expr: synod_backup_failed == 1
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot list, store or delete backups"
          description: "Read error in its GET /backups, and check the bucket and its credentials."
          runbook: docs/cluster/alerts.md#synodbackupfailed
  - name: synod-kv
    rules:
      - alert: SynodStoreFull
        expr: max by (job) (synod_kv_no_space) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }}: the key-value store has raised NOSPACE and refuses puts"
          description: "Delete keys and compact, or raise the quota with synod app quotas. Then run etcdctl alarm disarm."
          runbook: docs/cluster/alerts.md#synodstorefull
      - alert: SynodMemoryFull
        expr: max by (job) (synod_memory_full) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }}: the store fills a member's memory and refuses puts"
          description: "Delete keys, or give more memory to the node that synod status names."
          runbook: docs/cluster/alerts.md#synodmemoryfull
      - alert: SynodNamespaceFull
        expr: max by (job) (synod_kv_namespaces_no_space) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: an application's namespace is full and refuses puts"
          description: "The application must delete keys and disarm its alarm. Or raise the quota with synod app."
          runbook: docs/cluster/alerts.md#synodnamespacefull
      - alert: SynodStoreNearlyFull
        # This size leaves out the history that the store drops when it needs space.
        expr: max by (job) (etcd_mvcc_db_total_size_in_bytes) > 0.8 * max by (job) (synod_kv_quota_bytes)
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: the key-value store has used 80% of its quota"
          description: "Delete keys, shorten --kv-retention, or raise the quota with synod app quotas."
          runbook: docs/cluster/alerts.md#synodstorenearlyfull
      - alert: SynodImportAbandoned
        expr: max by (job) (synod_kv_import_abandoned) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }}: an abandoned import from etcd keeps the shared keyspace closed"
          description: "Finish it with synod kv import --switch, or discard it with synod kv import --abort."
          runbook: docs/cluster/alerts.md#synodimportabandoned
  - name: synod-volumes
    rules:
      - alert: SynodVolumeNotServed
        expr: max by (job, app, volume) (synod_volume_condition{code="volume_not_served"}) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }}: volume {{ $labels.volume }} of {{ $labels.app }} is not served"
          description: "synod check gives its state, and each copy's /health the reason."
          runbook: docs/cluster/alerts.md#synodvolumenotserved
      - alert: SynodVolumeJobFailed
        expr: max by (job, app, volume) (synod_volume_condition{code="volume_job_failed"}) == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: a job of {{ $labels.app }} has not succeeded, and is not repeated"
          description: "If the job is safe to repeat, run synod app retry NAME SERVICE."
          runbook: docs/cluster/alerts.md#synodvolumejobfailed
      - alert: SynodVolumeBucketStuck
        expr: max by (job, app, volume) (synod_volume_condition{code="volume_bucket_stuck"}) == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: volume {{ $labels.volume }} of {{ $labels.app }} has a stuck bucket"
          description: "Check the bucket and its credentials. The copy's /health has the error."
          runbook: docs/cluster/alerts.md#synodvolumebucketstuck
      - alert: SynodVolumeCheckpointOverdue
        expr: max by (job, app, volume) (synod_volume_condition{code="volume_checkpoint_overdue"}) == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: volume {{ $labels.volume }} of {{ $labels.app }} has writes that its bucket lacks"
          description: "Check the bucket and the serving copy's bandwidth."
          runbook: docs/cluster/alerts.md#synodvolumecheckpointoverdue
      - alert: SynodVolumeNoStandby
        expr: max by (job, app, volume) (synod_volume_condition{code="volume_no_standby"}) == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: volume {{ $labels.volume }} of {{ $labels.app }} has no standby"
          description: "Start a copy on another host, or read the /health of the one that runs."
          runbook: docs/cluster/alerts.md#synodvolumenostandby
