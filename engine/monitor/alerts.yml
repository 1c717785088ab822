# Rules for Prometheus, over what `seawall metrics` prints. Fit the times to your election timeout.
groups:
  - name: seawall
    rules:
      - alert: SeawallPoisoned
        expr: seawall_is_poisoned == 1
        labels: { severity: critical }
        annotations:
          summary: The store is poisoned and refuses all writes.
          action: Fix the disk, then restart the node.
      - alert: SeawallRemoved
        expr: seawall_is_removed == 1
        labels: { severity: critical }
        annotations:
          summary: The store's files were deleted while it is open.
          action: Replace the node. Its votes and entries will be lost when the process exits.
      - alert: SeawallStalled
        expr: seawall_stalled_seconds > 5
        labels: { severity: critical }
        annotations:
          summary: A write or fsync is stalled.
          action: Move leaders off the node, and read the kernel's log.
      - alert: SeawallDamaged
        expr: seawall_damaged_groups > 0
        labels: { severity: critical }
        annotations:
          summary: A group has corrupt or missing data.
          action: Repair it from a peer. seawall top shows which group it is.
      - alert: SeawallCommitWentBack
        expr: commit_index_monotonic == 0
        labels: { severity: critical }
        annotations:
          summary: The application tried to lower a commit index.
          action: The store refused it. Look for the bug in the application.
      - alert: SeawallReserveLow
        expr: seawall_reserve_segments < 4
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: Entries are refused because the disk is full.
          action: Free space, or compact the groups that seawall top lists first.
      - alert: SeawallSilent
        expr: max_over_time(seawall_segments[1h]) unless seawall_segments
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: A store no longer reports metrics.
          action: See whether its process runs, and whether its disk hangs.
      - alert: SeawallRecovering
        expr: seawall_recovering_groups > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: A replacement has not caught up, so the cluster lacks its vote.
          action: See whether the other nodes have a quorum, and whether this one reaches them.
      - alert: SeawallMirrorDegraded
        expr: seawall_mirror_is_degraded == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: A mirror member has failed, so the store is on one disk.
          action: Fix or replace the failed disk. The engine's status shows which one failed, and why.
      - alert: SeawallSlowSyncs
        expr: histogram_quantile(0.99, rate(seawall_sync_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The p99 fsync latency is above 100 ms.
          action: Run seawall doctor, and look for other writers to the disk.
      - alert: SeawallOverloaded
        expr: rate(rejected_requests_due_to_admission_control[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Writes are refused because the disk cannot keep up.
          action: Slow the clients down, or use a faster disk.
      - alert: SeawallMisreads
        expr: increase(seawall_misreads[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: A read gave wrong bytes once.
          action: Nothing is lost. Test the memory and the disk.
      - alert: SeawallInstallFails
        expr: increase(snapshot_install_failures[15m]) > 2
        labels: { severity: warning }
        annotations:
          summary: Snapshot installs are failing.
          action: Read the error in the application's log, and look at the free space.
