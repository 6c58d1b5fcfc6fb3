# promtool test rules alerts_test.yml
rule_files: [alerts.yml]
evaluation_interval: 15s

tests:
  - name: all is well
    interval: 15s
    input_series:
      - {series: 'up{job="highlander",instance="a"}', values: '1x200'}
      - {series: 'highlander_leader{tenant="",group="",job="highlander",instance="a"}', values: '1x200'}
      - {series: 'highlander_leader{tenant="",group="",job="highlander",instance="b"}', values: '0x200'}
      - {series: 'highlander_promoted_info{tenant="",group="",source="one",job="highlander",instance="a"}', values: '1x200'}
      - {series: 'highlander_source_silence_seconds{tenant="",group="",source="one",job="highlander",instance="a"}', values: '2x200'}
      - {series: 'highlander_source_silence_seconds{tenant="",group="",source="two",job="highlander",instance="a"}', values: '3x200'}
      # Each named for a moment, as at a restart.
      - {series: 'highlander_faults{kind="slow_handover",job="highlander",instance="a"}', values: '0x30 1x4 0x160'}
      - {series: 'highlander_promotions_total{reason="empty",job="highlander",instance="a"}', values: '1x200'}
      - {series: 'highlander_promotions_total{reason="silence",job="highlander",instance="a"}', values: '0+0.04x200'}
      - {series: 'highlander_endpoint_requests_total{endpoint="e",code="2xx",job="highlander",instance="a"}', values: '0+9x200'}
      # Once, at a restart.
      - {series: 'highlander_endpoint_requests_total{endpoint="e",code="429",job="highlander",instance="a"}', values: '0x30 4x170'}
      - {series: 'highlander_endpoint_requests_total{endpoint="e",code="400",job="highlander",instance="a"}', values: '0+1x200'}
      - {series: 'highlander_endpoint_duration_seconds_bucket{endpoint="e",le="1",job="highlander",instance="a"}', values: '0+9x200'}
      - {series: 'highlander_endpoint_duration_seconds_bucket{endpoint="e",le="5",job="highlander",instance="a"}', values: '0+9x200'}
      - {series: 'highlander_endpoint_duration_seconds_bucket{endpoint="e",le="10",job="highlander",instance="a"}', values: '0+9x200'}
      - {series: 'highlander_endpoint_duration_seconds_bucket{endpoint="e",le="+Inf",job="highlander",instance="a"}', values: '0+9x200'}
      - {series: 'highlander_groups_refused_total{job="highlander",instance="a"}', values: '3x200'}
      - {series: 'highlander_sources_refused_total{job="highlander",instance="a"}', values: '0x30 2x170'}
      - {series: 'highlander_handover_samples_lost_total{job="highlander",instance="a"}', values: '0x200'}
      # Late once, long ago; and a cause that is usual where targets come and go.
      - {series: 'highlander_source_samples_missed_total{tenant="",group="",source="two",cause="late",job="highlander",instance="a"}', values: '0x30 5x170'}
      - {series: 'highlander_source_samples_missed_total{tenant="",group="",source="two",cause="before_first",job="highlander",instance="a"}', values: '0+1x200'}
      - {series: 'highlander_last_loss_timestamp_seconds{tenant="",group="",cause="late",job="highlander",instance="a"}', values: '450x200'}
      # Agents that share out their targets.
      - {series: 'highlander_source_targets_lacking{tenant="",group="",source="two",job="highlander",instance="a"}', values: '9x200'}
      - {series: 'highlander_faults{kind="lacking_targets",job="highlander",instance="a"}', values: '0x200'}
      # A standby that hangs lets each sample wait for the whole window.
      - {series: 'highlander_promoted_delay_seconds{tenant="",group="",job="highlander",instance="a"}', values: '140x200'}
      - {series: 'highlander_requests_not_held_total{job="highlander",instance="a"}', values: '4x200'}
      - {series: 'highlander_endpoint_failures_total{job="highlander",instance="a"}', values: '7x200'}
      - {series: 'highlander_queue_bytes{endpoint="e",job="highlander",instance="a"}', values: '4096x200'}
      - {series: 'highlander_queue_requests{endpoint="e",job="highlander",instance="a"}', values: '0x200'}
      - {series: 'highlander_queue_requests_refused_total{job="highlander",instance="a"}', values: '0x200'}
      - {series: 'highlander_queue_requests_dropped_total{job="highlander",instance="a"}', values: '0x200'}
      - {series: 'highlander_core_beat_age_seconds{core="0",job="highlander",instance="a"}', values: '0.1x200'}
      # A password that was mistyped once, and a probe.
      - {series: 'highlander_requests_unauthorized_total{job="highlander",instance="a"}', values: '0x30 1x170'}
      - {series: 'highlander_tls_handshakes_failed_total{job="highlander",instance="a"}', values: '0x30 2x170'}
      # Refused once, and mended at once.
      - {series: 'highlander_config_last_reload_successful{job="highlander",instance="a"}', values: '1x30 0x2 1x160'}
      - {series: 'highlander_handover_open{tenant="",group="",job="highlander",instance="a"}', values: '0x30 1x2 0x160'}
      - {series: 'highlander_requests_refused_total{job="highlander",instance="a"}', values: '0x30 1+1x2 3x160'}
      # Another cluster, with a group of the same name.
      - {series: 'highlander_leader{tenant="",group="",job="highlander-test",instance="c"}', values: '1x200'}
      - {series: 'highlander_promoted_info{tenant="",group="",source="one",job="highlander-test",instance="c"}', values: '1x200'}
    alert_rule_test: &none
      - {eval_time: 40m, alertname: HighlanderDown, exp_alerts: []}
      - {eval_time: 40m, alertname: HighlanderFault, exp_alerts: []}
      - {eval_time: 40m, alertname: HighlanderNoLeader, exp_alerts: []}
      - {eval_time: 40m, alertname: HighlanderTwoLeaders, exp_alerts: []}
      - {eval_time: 40m, alertname: HighlanderNothingPromoted, exp_alerts: []}
      - {eval_time: 40m, alertname: HighlanderNoStandby, exp_alerts: []}
      - {eval_time: 40m, alertname: HighlanderFlapping, exp_alerts: []}
      - {eval_time: 40m, alertname: HighlanderSamplesRejected, exp_alerts: []}
      - {eval_time: 40m, alertname: HighlanderSamplesMissed, exp_alerts: []}
      - {eval_time: 40m, alertname: HighlanderLosses, exp_alerts: []}
      - {eval_time: 40m, alertname: HighlanderReplicaLacksTargets, exp_alerts: []}
      - {eval_time: 40m, alertname: HighlanderPromotedDelayed, exp_alerts: []}
      - {eval_time: 40m, alertname: HighlanderHoldFull, exp_alerts: []}
      - {eval_time: 40m, alertname: HighlanderEndpointFailing, exp_alerts: []}
      - {eval_time: 40m, alertname: HighlanderEndpointRejects, exp_alerts: []}
      - {eval_time: 40m, alertname: HighlanderEndpointSlow, exp_alerts: []}
      - {eval_time: 40m, alertname: HighlanderTooMany, exp_alerts: []}
      - {eval_time: 40m, alertname: HighlanderHandOverHangs, exp_alerts: []}
      - {eval_time: 40m, alertname: HighlanderQueueGrows, exp_alerts: []}
      - {eval_time: 40m, alertname: HighlanderQueueRefuses, exp_alerts: []}
      - {eval_time: 40m, alertname: HighlanderQueueLost, exp_alerts: []}
      - {eval_time: 40m, alertname: HighlanderConfigRefused, exp_alerts: []}
      - {eval_time: 40m, alertname: HighlanderStrangers, exp_alerts: []}
      - {eval_time: 40m, alertname: HighlanderHandshakesFail, exp_alerts: []}
      - {eval_time: 40m, alertname: HighlanderCoreStuck, exp_alerts: []}

  - name: everything is wrong
    interval: 15s
    input_series:
      - {series: 'up{job="highlander",instance="a"}', values: '0x200'}
      - {series: 'highlander_leader{tenant="",group="none",job="highlander",instance="a"}', values: '0x200'}
      - {series: 'highlander_leader{tenant="",group="two",job="highlander",instance="a"}', values: '1x200'}
      - {series: 'highlander_leader{tenant="",group="two",job="highlander",instance="b"}', values: '1x200'}
      - {series: 'highlander_promoted_info{tenant="",group="two",source="one",job="highlander",instance="a"}', values: '1x200'}
      - {series: 'highlander_promoted_info{tenant="",group="two",source="one",job="highlander",instance="b"}', values: '1x200'}
      - {series: 'highlander_source_silence_seconds{tenant="",group="two",source="one",job="highlander",instance="a"}', values: '2x200'}
      - {series: 'highlander_source_silence_seconds{tenant="",group="two",source="two",job="highlander",instance="a"}', values: '300x200'}
      # Neither of them alone would be too many.
      - {series: 'highlander_promotions_total{reason="weight",job="highlander",instance="a"}', values: '0+0.15x200'}
      - {series: 'highlander_promotions_total{reason="silence",job="highlander",instance="a"}', values: '0+0.15x200'}
      - {series: 'highlander_endpoint_requests_total{endpoint="e",code="401",job="highlander",instance="a"}', values: '0+1x200'}
      - {series: 'highlander_endpoint_duration_seconds_bucket{endpoint="e",le="1",job="highlander",instance="a"}', values: '0+8x200'}
      - {series: 'highlander_endpoint_duration_seconds_bucket{endpoint="e",le="5",job="highlander",instance="a"}', values: '0+8x200'}
      - {series: 'highlander_endpoint_duration_seconds_bucket{endpoint="e",le="10",job="highlander",instance="a"}', values: '0+10x200'}
      - {series: 'highlander_endpoint_duration_seconds_bucket{endpoint="e",le="+Inf",job="highlander",instance="a"}', values: '0+10x200'}
      - {series: 'highlander_groups_refused_total{job="highlander",instance="a"}', values: '0+1x200'}
      - {series: 'highlander_handover_samples_lost_total{job="highlander",instance="a"}', values: '0+1x200'}
      - {series: 'highlander_source_samples_missed_total{tenant="",group="",source="two",cause="late",job="highlander",instance="a"}', values: '0+1x200'}
      - {series: 'highlander_last_loss_timestamp_seconds{tenant="",group="",cause="rejected",job="highlander",instance="a"}', values: '0+15x200'}
      - {series: 'highlander_source_targets_lacking{tenant="",group="two",source="one",job="highlander",instance="a"}', values: '1x200'}
      - {series: 'highlander_faults{kind="lacking_targets",job="highlander",instance="a"}', values: '1x200'}
      - {series: 'highlander_promoted_delay_seconds{tenant="",group="two",job="highlander",instance="a"}', values: '0+15x200'}
      - {series: 'highlander_requests_not_held_total{job="highlander",instance="a"}', values: '0+1x200'}
      - {series: 'highlander_endpoint_failures_total{job="highlander",instance="a"}', values: '0+1x200'}
      - {series: 'highlander_queue_bytes{endpoint="e",job="highlander",instance="a"}', values: '0+4096x200'}
      - {series: 'highlander_queue_requests{endpoint="e",job="highlander",instance="a"}', values: '101+1x200'}
      - {series: 'highlander_leader{tenant="",group="gone",job="highlander",instance="a"}', values: '1x100'}
      - {series: 'highlander_promoted_info{tenant="",group="gone",source="one",job="highlander",instance="a"}', values: '1x80'}
      - {series: 'highlander_handover_open{tenant="",group="two",job="highlander",instance="a"}', values: '1x200'}
      - {series: 'highlander_requests_refused_total{job="highlander",instance="a"}', values: '0+1x200'}
      - {series: 'highlander_queue_requests_refused_total{job="highlander",instance="a"}', values: '0+1x200'}
      - {series: 'highlander_queue_requests_dropped_total{job="highlander",instance="a"}', values: '0+1x200'}
      - {series: 'highlander_core_beat_age_seconds{core="0",job="highlander",instance="a"}', values: '0+15x200'}
      - {series: 'highlander_requests_unauthorized_total{job="highlander",instance="a"}', values: '0+1x200'}
      - {series: 'highlander_tls_handshakes_failed_total{job="highlander",instance="a"}', values: '0+1x200'}
      - {series: 'highlander_config_last_reload_successful{job="highlander",instance="a"}', values: '0x200'}
    promql_expr_test:
      - expr: sort(count by (alertname) (ALERTS{alertstate="firing"}))
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="HighlanderDown"}', value: 1}
          - {labels: '{alertname="HighlanderFault"}', value: 1}
          - {labels: '{alertname="HighlanderNoLeader"}', value: 1}
          - {labels: '{alertname="HighlanderTwoLeaders"}', value: 1}
          - {labels: '{alertname="HighlanderNothingPromoted"}', value: 1}
          - {labels: '{alertname="HighlanderNoStandby"}', value: 1}
          - {labels: '{alertname="HighlanderFlapping"}', value: 1}
          - {labels: '{alertname="HighlanderSamplesRejected"}', value: 1}
          - {labels: '{alertname="HighlanderSamplesMissed"}', value: 1}
          - {labels: '{alertname="HighlanderLosses"}', value: 1}
          - {labels: '{alertname="HighlanderReplicaLacksTargets"}', value: 1}
          - {labels: '{alertname="HighlanderPromotedDelayed"}', value: 1}
          - {labels: '{alertname="HighlanderHoldFull"}', value: 1}
          - {labels: '{alertname="HighlanderEndpointFailing"}', value: 1}
          - {labels: '{alertname="HighlanderEndpointRejects"}', value: 1}
          - {labels: '{alertname="HighlanderEndpointSlow"}', value: 1}
          - {labels: '{alertname="HighlanderTooMany"}', value: 1}
          - {labels: '{alertname="HighlanderHandOverHangs"}', value: 1}
          - {labels: '{alertname="HighlanderQueueGrows"}', value: 1}
          - {labels: '{alertname="HighlanderQueueRefuses"}', value: 1}
          - {labels: '{alertname="HighlanderQueueLost"}', value: 1}
          - {labels: '{alertname="HighlanderConfigRefused"}', value: 1}
          - {labels: '{alertname="HighlanderStrangers"}', value: 1}
          - {labels: '{alertname="HighlanderHandshakesFail"}', value: 1}
          - {labels: '{alertname="HighlanderCoreStuck"}', value: 1}

  - name: sources that are silent for minutes, because they scrape so rarely
    interval: 15s
    input_series:
      # One of each pair is always silent for more than two minutes.
      - {series: 'highlander_source_silence_seconds{tenant="",group="pair",source="one",job="highlander",instance="a"}', values: '0+15x15 0+15x15 0+15x15 0+15x15 0+15x15 0+15x15 0+15x15 0+15x15 0+15x15 0+15x15 0+15x15 0+15x15'}
      - {series: 'highlander_source_silence_seconds{tenant="",group="pair",source="two",job="highlander",instance="a"}', values: '120+15x7 0+15x15 0+15x15 0+15x15 0+15x15 0+15x15 0+15x15 0+15x15 0+15x15 0+15x15 0+15x15 0+15x15 0+15x15'}
      - {series: 'highlander_source_silence_seconds{tenant="",group="alone",source="one",job="highlander",instance="a"}', values: '0+15x19 0+15x19 0+15x19 0+15x19 0+15x19 0+15x19 0+15x19 0+15x19 0+15x19 0+15x19'}
    promql_expr_test:
      - expr: count by (group) (ALERTS{alertname="HighlanderNoStandby", alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{group="alone"}', value: 1}]
