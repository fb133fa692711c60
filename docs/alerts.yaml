# What should wake somebody, as rules of Prometheus; one job is one cluster, and its name begins with synod. The names stand in docs/metrics.md, and a test compares them.
# A node's webhook (synod node --webhook) tells most of this too, without Prometheus, as long as the node itself can speak.
groups:
  - name: synod-cluster
    rules:
      - alert: SynodNobodyLeads
        expr: max by (job) (synod_is_leader) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }}: nobody leads, so nothing is written"
          description: "An election takes about a second. /status of any node says what is missing: most often too few members, or an RPC endpoint that does not answer."
      - alert: SynodTwoLeaders
        expr: sum by (job) (synod_is_leader) > 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }}: {{ $value }} nodes say that they lead"
          description: "Only the one of the later term can write. The other one hears neither the chain nor the members: look at its network."
      - alert: SynodElectedUnasked
        expr: increase(synod_engine_timer_elections_total[10m]) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: the engine began an election that nobody asked for"
          description: "This is a bug of Synod, and no term has two leaders by it. Please report it with the node's log."
      - alert: SynodWrongEntry
        # a series that has just begun has no increase yet
        expr: (synod_alarms_total unless synod_alarms_total offset 10m) or increase(synod_alarms_total[10m]) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} applied an entry that did not fit ({{ $labels.kind }})"
          description: "It did nothing, and whoever led then may be broken: alarms in /status names the entry, and GET /proofs has it."
  - name: synod-node
    rules:
      - alert: SynodNodeSilent
        expr: up{job=~"synod.*"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "The others go on as long as they are a majority. Start it again; it comes back muted and catches up by itself."
      - alert: SynodLogStopped
        expr: synod_log_stopped == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} takes no part in the log any more"
          description: "log.fault in its /status says why; docs/operate.md says what to do with the disk."
      - alert: SynodDiskFull
        expr: synod_disk_full == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }}: the disk is full, and nothing is written there"
          description: "Make room. The node goes on by itself."
      - alert: SynodEvidenceEnds
        expr: synod_evidence_expires_timestamp_seconds - time() < 3600
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} loses its vote within an hour"
          description: "It renews its registration at a third of its time, so this has failed for long: its log says why. Gas, the RPC endpoint and the guest agent are needed."
      - alert: SynodRenewalFails
        expr: increase(synod_evidence_renewals_total{outcome="failed"}[1h]) > 2
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot renew its registration"
          description: "Its log says why, and when its vote ends."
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
      - alert: SynodGasLow
        expr: synod_gas_elections_left < 10
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} can pay {{ $value }} more elections"
          description: "Send ether to wallet_address of its /status."
      - alert: SynodChainSilent
        expr: synod_chain_reachable == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot read the chain"
          description: "A leader goes on without it, but nobody new can be elected. chain.why in /status names the endpoint and what it said."
      - alert: SynodMuted
        expr: synod_muted == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has been muted for ten minutes"
          description: "It does not count towards a majority until it has what the leader has. Its /status says what it waits for."
      - alert: SynodBehind
        expr: max by (job) (synod_applied_index) - on (job) group_right () synod_applied_index > 10000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is {{ $value }} entries behind"
          description: "Its disk or its network is too slow for what the cluster writes."
      - alert: SynodHeldBack
        expr: min_over_time(synod_messages_held_back[10m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} holds messages back that wait for others"
          description: "A message before them is missing, and nobody hands it on: is a member silent?"
