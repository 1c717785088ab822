# Rules for Prometheus, over what `seawall metrics` prints. Fit the times to your election timeout.
groups:
  - name: seawall
    rules:
      - alert: SeawallPoisoned
        expr: seawall_is_poisoned == 1
        labels: { severity: critical }
        annotations:
          summary: The store acknowledges nothing more.
          action: Mend the disk, then restart the node.
      - alert: SeawallRemoved
        expr: seawall_is_removed == 1
        labels: { severity: critical }
        annotations:
          summary: The store's files were removed while it runs.
          action: Replace the node. Its votes and entries end with its process.
      - alert: SeawallStalled
        expr: seawall_stalled_seconds > 5
        labels: { severity: critical }
        annotations:
          summary: The disk does not answer.
          action: Move leaders off the node, and read the kernel's log.
      - alert: SeawallDamaged
        expr: seawall_damaged_groups > 0
        labels: { severity: critical }
        annotations:
          summary: A group lacks something that was acknowledged.
          action: Let the host repair it from a peer. seawall top names the group.
      - alert: SeawallCommitWentBack
        expr: commit_index_monotonic == 0
        labels: { severity: critical }
        annotations:
          summary: The host offered a commit index below the last.
          action: The store refused it. Look for the bug in the host.
      - alert: SeawallReserveLow
        expr: seawall_reserve_segments < 4
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: Entries are refused for want of space.
          action: Free space, or compact the groups that seawall top lists first.
      - alert: SeawallSilent
        expr: max_over_time(seawall_segments[1h]) unless seawall_segments
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: A store answers no more.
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
          summary: A side of the mirror is out, so the store is on one disk.
          action: Mend or replace the other disk. The host's status says which it is, and why.
      - alert: SeawallSlowSyncs
        expr: histogram_quantile(0.99, rate(seawall_sync_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: One sync in a hundred takes more than 100 ms.
          action: Run seawall doctor, and look for other writers to the disk.
      - alert: SeawallOverloaded
        expr: rate(rejected_requests_due_to_admission_control[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Batches come faster than the disk takes them.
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
          summary: Snapshots of a leader are not installed.
          action: Read the error in the host's log, and look at the free space.
