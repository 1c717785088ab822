# For `promtool test rules`: half an hour of health fires no alert, and then each fires for its fault.
rule_files: [../alerts.yml]
tests:
  - interval: 1m
    input_series:
      - { series: 'seawall_is_poisoned', values: 0+0x30 1+0x30 }
      - { series: 'seawall_is_removed', values: 0+0x30 1+0x30 }
      - { series: 'seawall_stalled_seconds', values: 0+0x30 6+60x30 }
      - { series: 'seawall_damaged_groups', values: 0+0x30 1+0x30 }
      - { series: 'commit_index_monotonic', values: 1+0x30 0+0x30 }
      - { series: 'seawall_reserve_segments', values: 4+0x30 3+0x30 }
      - { series: 'seawall_segments', values: 1+0x30 stale }
      - { series: 'seawall_sync_seconds_bucket{le="0.1"}', values: 0+100x30 3090+90x30 }
      - { series: 'seawall_sync_seconds_bucket{le="0.25"}', values: 0+100x61 }
      - { series: 'seawall_sync_seconds_bucket{le="+Inf"}', values: 0+100x61 }
      - { series: 'rejected_requests_due_to_admission_control', values: 0+0x30 1+1x30 }
      - { series: 'seawall_misreads', values: 0+0x30 1+0x30 }
      - { series: 'snapshot_install_failures', values: 0+0x30 1+1x30 }
      - { series: 'seawall_recovering_groups', values: 0+0x30 1+0x30 }
      - { series: 'seawall_mirror_is_degraded', values: 0+0x30 1+0x30 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 30m, exp_samples: [] }
      - expr: count(ALERTS{alertstate="firing"})
        eval_time: 60m
        exp_samples: [{ labels: "{}", value: 13 }]
