# Alert rules for Prometheus. Give each cluster a job of its own, and scrape every node once.
groups:
  - name: quorate
    rules:
      - alert: QuorateDatabaseClosed
        expr: max by (job, server, database) (quorate_database_open) == 0
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.server }}.{{ $labels.database }} takes no clients"
          action: "quorate explain {{ $labels.server }}.{{ $labels.database }}"
      - alert: QuorateQuorumLost
        expr: max by (job) (quorate_databases{phase="quorum lost"}) > 0
        labels: { severity: page }
        annotations:
          summary: "Databases have too few replicas for a failover"
          action: "quorate status"
      - alert: QuorateTwoPrimaries
        expr: sum by (job, server, database) (quorate_database_open) > 1
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.server }}.{{ $labels.database }} is open on two nodes"
          action: "quorate report, and check that no node is scraped twice"
      - alert: QuorateMapHasNoLeader
        expr: max by (job) (quorate_map_leader) == 0
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "Nothing fails over: the nodes have no leader"
          action: "quorate status"
      - alert: QuorateNoNodeServes
        expr: count by (job) (up) and count by (job) (last_over_time(quorate_map_leader[1d])) unless count by (job) (quorate_map_leader)
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "No node of {{ $labels.job }} serves"
          action: "Start them; quorate health on each tells what it waits for"
      - alert: QuorateDiskFull
        expr: quorate_disk_free_ratio < 0.05
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.directory }} of {{ $labels.instance }} is nearly full"
          action: "Make room"
      - alert: QuorateDiskFilling
        expr: quorate_disk_free_ratio < 0.15 or predict_linear(quorate_disk_free_ratio[1h], 4 * 3600) < 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.directory }} of {{ $labels.instance }} is filling up"
          action: "Make room, or quorate rebalance"
      - alert: QuorateSharedMemoryFull
        expr: quorate_shm_free_ratio < 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "/dev/shm of {{ $labels.instance }} is nearly full"
          action: "Enlarge it"
      - alert: QuorateCopiesMissing
        expr: max by (job, server, database) (quorate_database_copies_wanted - quorate_database_copies) > 0
        for: 20m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.server }}.{{ $labels.database }} lacks a copy"
          action: "quorate status"
      - alert: QuorateNodeDown
        expr: max by (job) (quorate_nodes{state="down"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A node is down"
          action: "quorate status"
      - alert: QuorateNodeFaulty
        expr: max by (job) (quorate_node_verdicts{verdict!="ok"}) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "A node has a faulty link or disk"
          action: "quorate status"
      - alert: QuorateFlapping
        expr: max by (job, server, database) (quorate_database_recent_failovers) > 3
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.server }}.{{ $labels.database }} has failed over more than 3 times in an hour"
          action: "quorate events"
      - alert: QuorateThrottled
        expr: max by (job, server, database) (quorate_throttle_mode) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.server }}.{{ $labels.database }} is throttled"
          action: "quorate throttle"
      - alert: QuorateOperationStuck
        expr: max by (job, kind) (quorate_operation_age_seconds) > 1800
        labels: { severity: warning }
        annotations:
          summary: "A {{ $labels.kind }} has run for over 30 minutes"
          action: "quorate operations"
      - alert: QuorateCertificateEnds
        expr: quorate_certificate_end_seconds - time() < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: "The certificate of {{ $labels.instance }} ends within 14 days"
          action: "Its /healthz tells why it is not renewed"
      - alert: QuorateTransactionIdsOld
        expr: max by (job, server, database) (quorate_transaction_id_age) > 1e9
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.server }}.{{ $labels.database }} has transaction ids older than a billion"
          action: "End old transactions, and VACUUM FREEZE"
      - alert: QuorateSlotBehind
        expr: max by (job, server, database, slot) (quorate_slot_retained_bytes / quorate_slot_limit_bytes) > 0.5
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Slot {{ $labels.slot }} of {{ $labels.server }}.{{ $labels.database }} retains half of the WAL that it may"
          action: "Start its consumer, or DROP SLOT"
      - alert: QuorateSlotLost
        expr: max by (job, server, database, slot) (quorate_slot_lost) > 0
        labels: { severity: warning }
        annotations:
          summary: "Slot {{ $labels.slot }} of {{ $labels.server }}.{{ $labels.database }} is lost"
          action: "DROP SLOT, and have its consumer take a new snapshot"
      - alert: QuorateReplicaDamaged
        expr: max by (job, server, database) (max_over_time(quorate_database_damaged_replicas[15m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "A replica of {{ $labels.server }}.{{ $labels.database }} is or was just damaged"
          action: "quorate events; check that node's disk"
      - alert: QuorateReplayBehind
        expr: >-
          max by (job, server, database) (quorate_replica_replay_lag_seconds)
          > max by (job, server, database) (quorate_database_recovery_time_seconds)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A replica of {{ $labels.server }}.{{ $labels.database }} needs longer than recovery_time to replay its WAL"
          action: "SHOW REPLICAS"
      - alert: QuorateGeoBehind
        expr: >-
          max by (job, server, database) (quorate_geo_lag_seconds{role="owner"}) > 60
          or quantile by (job, server, database) (0.5, quorate_geo_lag_seconds{role="follower"}) > 60
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "A failover of {{ $labels.server }}.{{ $labels.database }} to its other region would lose over a minute"
          action: "SHOW GEO"
      - alert: QuorateGeoCopiesMissing
        expr: max by (job, server, database) (quorate_geo_copies) < 2
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.server }}.{{ $labels.database }} has fewer than two copies in its other region"
          action: "SHOW GEO"
      - alert: QuorateArchiveBehind
        expr: max by (job) (quorate_archive_lag_seconds) > 300
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Commits of more than 5 minutes are not archived"
          action: "SHOW BACKUPS"
      - alert: QuorateArchiveGap
        expr: sum by (job) (increase(quorate_archive_gaps_total[6h])) > 0
        labels: { severity: warning }
        annotations:
          summary: "An archive has lost log: some times cannot be restored"
          action: "SHOW BACKUPS"
      - alert: QuorateBackupsFail
        expr: sum by (job, work) (increase(quorate_archive_failures_total{work!="log"}[2h])) > 0
        labels: { severity: warning }
        annotations:
          summary: "An archive's {{ $labels.work }} has failed"
          action: "SHOW BACKUPS"
      - alert: QuorateTaskUnhealthy
        expr: quorate_tasks{state=~"failing|stuck|panicked"} > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The task {{ $labels.task }} on {{ $labels.instance }} has the state {{ $labels.state }}"
          action: "SHOW TASKS"
      - alert: QuorateDaemonRestarted
        expr: time() - (quorate_fault_exit_seconds > 0) < 900
        labels: { severity: warning }
        annotations:
          summary: "The daemon on {{ $labels.instance }} has ended itself because of a fault"
          action: "quorate status"
