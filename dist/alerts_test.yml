# promtool test rules alerts_test.yml
#
# Each rule needs a test in which it fires, and a near miss: a test other than the first, with a metric that the rule
# reads, and `exp_alerts: []`.
rule_files: [alerts.yml]
evaluation_interval: 15s

tests:
  - name: all is well
    interval: 15s
    input_series:
      - {series: 'up{job="highlander",instance="a"}', values: '1x200'}
      - {series: 'highlander_verdict{job="highlander",instance="a"}', values: '0x30 2x20 0x150'}
      - {series: 'highlander_leader{tenant="",group="",job="highlander",instance="a"}', values: '1x200'}
      - {series: 'highlander_leader{tenant="",group="",job="highlander",instance="b"}', values: '0x200'}
      - {series: 'highlander_promoted_info{tenant="",group="",source="one",job="highlander",instance="a"}', values: '1x200'}
      - {series: 'highlander_source_silence_seconds{tenant="",group="",source="one",job="highlander",instance="a"}', values: '2x200'}
      - {series: 'highlander_source_silence_seconds{tenant="",group="",source="two",job="highlander",instance="a"}', values: '3x200'}
      # A replica had a seat of its own until it had found its targets.
      - {series: 'highlander_promoted_info{tenant="",group="#2",source="two",job="highlander",instance="a"}', values: '1x4 stale'}
      # Each named for a moment, as at a restart.
      - {series: 'highlander_faults{kind="slow_handover",job="highlander",instance="a"}', values: '0x30 1x4 0x160'}
      - {series: 'highlander_faults{kind="samples_lost",job="highlander",instance="a"}', values: '0x30 1x6 0x160'}
      - {series: 'highlander_faults{kind="nothing_promoted",job="highlander",instance="a"}', values: '0x200'}
      - {series: 'highlander_last_loss_timestamp_seconds{tenant="",group="",cause="late",job="highlander",instance="a"}', values: '450x200'}
      # A standby that hangs lets each sample wait for the whole window.
      - {series: 'highlander_promoted_delay_seconds{tenant="",group="",job="highlander",instance="a"}', values: '140x200'}
      # A probe.
      - {series: 'highlander_tls_handshakes_failed_total{job="highlander",instance="a"}', values: '0x30 2x170'}
      # Another cluster, with a group of the same name.
      - {series: 'highlander_leader{tenant="",group="",job="highlander-test",instance="c"}', values: '1x200'}
      - {series: 'highlander_promoted_info{tenant="",group="",source="one",job="highlander-test",instance="c"}', values: '1x200'}
    alert_rule_test:
      - {eval_time: 40m, alertname: HighlanderDown, exp_alerts: []}
      - {eval_time: 40m, alertname: HighlanderFault, exp_alerts: []}
      - {eval_time: 40m, alertname: HighlanderLosses, exp_alerts: []}
      - {eval_time: 40m, alertname: HighlanderLosingSamples, exp_alerts: []}
      - {eval_time: 40m, alertname: HighlanderNothingPromoted, exp_alerts: []}
      - {eval_time: 40m, alertname: HighlanderDeliveryStopped, exp_alerts: []}
      - {eval_time: 40m, alertname: HighlanderTwoLeaders, exp_alerts: []}
      - {eval_time: 40m, alertname: HighlanderNoStandby, exp_alerts: []}
      - {eval_time: 40m, alertname: HighlanderPromotedDelayed, exp_alerts: []}
      - {eval_time: 40m, alertname: HighlanderHandshakesFail, exp_alerts: []}

  - name: a first shard ends, and only in one namespace its targets go unsent
    interval: 15s
    input_series:
      - {series: 'up{namespace="resharded",job="highlander",instance="a"}', values: '1x200'}
      - {series: 'highlander_promoted_info{group="eu",source="one",namespace="resharded",job="highlander",instance="a"}', values: '1x20 stale'}
      - {series: 'highlander_promoted_info{group="eu#2",source="two",namespace="resharded",job="highlander",instance="a"}', values: '1x200'}
      - {series: 'highlander_promoted_info{group="eu#3",source="three",namespace="resharded",job="highlander",instance="a"}', values: '1x200'}
      - {series: 'up{namespace="dead",job="highlander",instance="a"}', values: '1x200'}
      - {series: 'highlander_promoted_info{group="eu",source="one",namespace="dead",job="highlander",instance="a"}', values: '1x20 stale'}
      - {series: 'highlander_promoted_info{group="eu#2",source="two",namespace="dead",job="highlander",instance="a"}', values: '1x200'}
      - {series: 'highlander_faults{kind="nothing_promoted",namespace="dead",job="highlander",instance="a"}', values: '0x22 1x178'}
    promql_expr_test:
      - expr: count by (namespace, group) (ALERTS{alertname="HighlanderNothingPromoted", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{namespace="dead",group="eu"}', value: 1}]

  - name: one shard is taken over, and another dies that this Prometheus has never seen
    interval: 15s
    input_series:
      - {series: 'up{job="highlander",instance="a"}', values: '1x200'}
      - {series: 'highlander_promoted_info{group="eu",source="one",job="highlander",instance="a"}', values: '1x200'}
      - {series: 'highlander_promoted_info{group="eu#2",source="two",job="highlander",instance="a"}', values: '1x20 stale'}
      - {series: 'highlander_faults{kind="nothing_promoted",job="highlander",instance="a"}', values: '0x22 1x178'}
      - {series: 'highlander_group_silent{group="eu#3",job="highlander",instance="a"}', values: '_x22 1x178'}
    promql_expr_test:
      - expr: count by (group) (ALERTS{alertname="HighlanderNothingPromoted", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{group="eu#3"}', value: 1}]

  - name: the only node is down
    interval: 15s
    input_series:
      - {series: 'up{job="highlander",instance="a"}', values: '1x20 0x180'}
      - {series: 'highlander_promoted_info{tenant="",group="",source="one",job="highlander",instance="a"}', values: '1x20 stale'}
    promql_expr_test:
      - expr: sort(count by (alertname) (ALERTS{alertstate="firing"}))
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="HighlanderDown"}', value: 1}
          - {labels: '{alertname="HighlanderDeliveryStopped"}', value: 1}

  - name: no node leads
    interval: 15s
    input_series:
      - {series: 'up{job="highlander",instance="a"}', values: '1x200'}
      - {series: 'highlander_leader{tenant="",group="",job="highlander",instance="a"}', values: '1x20 0x180'}
      - {series: 'highlander_promoted_info{tenant="",group="",source="one",job="highlander",instance="a"}', values: '1x20 stale'}
    promql_expr_test:
      - expr: sort(count by (alertname) (ALERTS{alertstate="firing"}))
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="HighlanderDeliveryStopped"}', value: 1}

  - name: the storage is down
    interval: 15s
    input_series:
      - {series: 'up{job="highlander",instance="a"}', values: '1x200'}
      - {series: 'highlander_verdict{job="highlander",instance="a"}', values: '2x200'}
      - {series: 'highlander_faults{kind="endpoint",job="highlander",instance="a"}', values: '1x200'}
      - {series: 'highlander_promoted_delay_seconds{tenant="",group="",job="highlander",instance="a"}', values: '0+15x200'}
    promql_expr_test:
      - expr: sort(count by (alertname) (ALERTS{alertstate="firing"}))
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="HighlanderFault"}', value: 1}
          - {labels: '{alertname="HighlanderPromotedDelayed"}', value: 1}
          - {labels: '{alertname="HighlanderDeliveryStopped"}', value: 1}

  - name: the senders have an old password
    interval: 15s
    input_series:
      - {series: 'up{job="highlander",instance="a"}', values: '1x200'}
      - {series: 'highlander_verdict{job="highlander",instance="a"}', values: '2x200'}
      - {series: 'highlander_faults{kind="samples_lost",job="highlander",instance="a"}', values: '1x200'}
      - {series: 'highlander_last_loss_timestamp_seconds{tenant="",group="",cause="turned_away",job="highlander",instance="a"}', values: '0+15x200'}
    promql_expr_test:
      - expr: sort(count by (alertname) (ALERTS{alertstate="firing"}))
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="HighlanderLosses"}', value: 1}
          - {labels: '{alertname="HighlanderLosingSamples"}', value: 1}

  - name: a group has lost its sources, and is forgotten
    interval: 15s
    input_series:
      - {series: 'up{job="highlander",instance="a"}', values: '1x200'}
      - {series: 'highlander_promoted_info{tenant="",group="",source="one",job="highlander",instance="a"}', values: '1x80 stale'}
    promql_expr_test:
      - expr: sort(count by (alertname) (ALERTS{alertstate="firing"}))
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="HighlanderNothingPromoted"}', value: 1}

  - name: a second shard has lost its sources
    interval: 15s
    input_series:
      - {series: 'up{job="highlander",instance="a"}', values: '1x200'}
      - {series: 'highlander_promoted_info{tenant="",group="",source="one",job="highlander",instance="a"}', values: '1x200'}
      - {series: 'highlander_promoted_info{tenant="",group="#2",source="two",job="highlander",instance="a"}', values: '1x80 stale'}
      - {series: 'highlander_faults{kind="nothing_promoted",job="highlander",instance="a"}', values: '0x82 1x118'}
    promql_expr_test:
      - expr: sort(count by (alertname) (ALERTS{alertstate="firing"}))
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="HighlanderNothingPromoted"}', value: 1}

  - name: two nodes lead, a standby is gone, and handshakes fail
    interval: 15s
    input_series:
      - {series: 'highlander_leader{tenant="",group="",job="highlander",instance="a"}', values: '1x200'}
      - {series: 'highlander_leader{tenant="",group="",job="highlander",instance="b"}', values: '1x200'}
      - {series: 'highlander_source_silence_seconds{tenant="",group="",source="one",job="highlander",instance="a"}', values: '2x200'}
      - {series: 'highlander_source_silence_seconds{tenant="",group="",source="two",job="highlander",instance="a"}', values: '300x200'}
      - {series: 'highlander_promoted_info{tenant="",group="",source="one",job="highlander",instance="a"}', values: '1x200'}
      - {series: 'highlander_tls_handshakes_failed_total{job="highlander",instance="a"}', values: '0+1x200'}
    promql_expr_test:
      - expr: sort(count by (alertname) (ALERTS{alertstate="firing"}))
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="HighlanderTwoLeaders"}', value: 1}
          - {labels: '{alertname="HighlanderNoStandby"}', value: 1}
          - {labels: '{alertname="HighlanderHandshakesFail"}', value: 1}

  - name: sources that are silent for minutes, because they scrape so rarely
    interval: 15s
    input_series:
      # One of each pair is always silent for more than two minutes.
      - {series: 'highlander_source_silence_seconds{tenant="",group="pair",source="one",job="highlander",instance="a"}', values: '0+15x15 0+15x15 0+15x15 0+15x15 0+15x15 0+15x15 0+15x15 0+15x15 0+15x15 0+15x15 0+15x15 0+15x15'}
      - {series: 'highlander_source_silence_seconds{tenant="",group="pair",source="two",job="highlander",instance="a"}', values: '120+15x7 0+15x15 0+15x15 0+15x15 0+15x15 0+15x15 0+15x15 0+15x15 0+15x15 0+15x15 0+15x15 0+15x15 0+15x15'}
      - {series: 'highlander_source_silence_seconds{tenant="",group="alone",source="one",job="highlander",instance="a"}', values: '0+15x19 0+15x19 0+15x19 0+15x19 0+15x19 0+15x19 0+15x19 0+15x19 0+15x19 0+15x19'}
      - {series: 'highlander_promoted_info{tenant="",group="pair",source="one",job="highlander",instance="a"}', values: '1x200'}
      - {series: 'highlander_promoted_info{tenant="",group="alone",source="one",job="highlander",instance="a"}', values: '1x200'}
      # A seat that is gone since ten minutes.
      - {series: 'highlander_source_silence_seconds{tenant="",group="#2",source="one",job="highlander",instance="a"}', values: '1x120 stale'}
    promql_expr_test:
      - expr: count by (group) (ALERTS{alertname="HighlanderNoStandby", alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{group="alone"}', value: 1}]

  - name: a shard sees only a node that has given its groups away, and two namespaces have one job
    interval: 15s
    input_series:
      - {series: 'up{namespace="shard",job="highlander",instance="a"}', values: '1x200'}
      - {series: 'highlander_cluster_members{namespace="shard",job="highlander",instance="a"}', values: '2x200'}
      - {series: 'highlander_leader{group="relayed",namespace="shard",job="highlander",instance="a"}', values: '0x200'}
      - {series: 'highlander_promoted_info{group="moved",namespace="shard",job="highlander",instance="a"}', values: '1x4 stale'}
      - {series: 'highlander_leader{namespace="one",job="highlander",instance="b"}', values: '1x200'}
      - {series: 'highlander_leader{namespace="two",job="highlander",instance="c"}', values: '1x200'}
    alert_rule_test:
      - {eval_time: 40m, alertname: HighlanderNothingPromoted, exp_alerts: []}
      - {eval_time: 40m, alertname: HighlanderDeliveryStopped, exp_alerts: []}
      - {eval_time: 40m, alertname: HighlanderTwoLeaders, exp_alerts: []}

  - name: all pods of one namespace are gone, and one of another is replaced
    interval: 15s
    input_series:
      - {series: 'up{namespace="one",job="highlander",instance="a"}', values: '1x4 stale'}
      - {series: 'up{namespace="two",job="highlander",instance="b"}', values: '1x4 stale'}
      - {series: 'up{namespace="two",job="highlander",instance="c"}', values: '_x6 1x200'}
    promql_expr_test:
      - expr: count by (alertname, namespace) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="HighlanderDown",namespace="one"}', value: 1}
          - {labels: '{alertname="HighlanderDeliveryStopped",namespace="one"}', value: 1}

  - name: the targets move to another shard
    interval: 15s
    input_series:
      - {series: 'up{namespace="bare",job="highlander-nodes",instance="a"}', values: '1x20 stale'}
      - {series: 'highlander_faults{kind="ending",namespace="bare",job="highlander-nodes",instance="a"}', values: '0x20 stale'}
      # A pod was replaced earlier, and another is down.
      - {series: 'up{namespace="rolled",job="highlander-nodes",instance="old"}', values: '1x4 0 stale'}
      - {series: 'highlander_faults{kind="ending",namespace="rolled",job="highlander-nodes",instance="old"}', values: '0x3 1 stale'}
      - {series: 'up{namespace="rolled",job="highlander-nodes",instance="down"}', values: '0x20 stale'}
      - {series: 'up{namespace="rolled",job="highlander-nodes",instance="a"}', values: '1x20 stale'}
      - {series: 'highlander_faults{kind="ending",namespace="rolled",job="highlander-nodes",instance="a"}', values: '0x20 stale'}
      # The Probe moves with them.
      - {series: 'up{namespace="probed",job="highlander-nodes",instance="a"}', values: '1x20 stale'}
      - {series: 'highlander_faults{kind="ending",namespace="probed",job="highlander-nodes",instance="a"}', values: '0x20 stale'}
      - {series: 'up{namespace="probed",job="probe/highlander-nodes"}', values: '1x20 stale'}
      - {series: 'up{namespace="ready",job="highlander-nodes",instance="a"}', values: '1x20 stale'}
      - {series: 'highlander_faults{kind="ending",namespace="ready",job="highlander-nodes",instance="a"}', values: '0x20 stale'}
      - {series: 'kube_statefulset_status_replicas_ready{statefulset="highlander",namespace="ready",job="kube-state-metrics"}', values: '2x200'}
      # Another release has no pods.
      - {series: 'kube_statefulset_status_replicas_ready{statefulset="highlander-test",namespace="ready",job="kube-state-metrics"}', values: '0x200'}
    alert_rule_test:
      - {eval_time: 7m, alertname: HighlanderDown, exp_alerts: []}
      - {eval_time: 40m, alertname: HighlanderDown, exp_alerts: []}
      - {eval_time: 40m, alertname: HighlanderDeliveryStopped, exp_alerts: []}

  - name: kube-state-metrics moves to another shard too
    interval: 15s
    input_series:
      - {series: 'up{namespace="one",job="highlander-nodes",instance="a"}', values: '1x20 stale'}
      - {series: 'highlander_faults{kind="ending",namespace="one",job="highlander-nodes",instance="a"}', values: '0x20 stale'}
      - {series: 'kube_statefulset_status_replicas_ready{statefulset="highlander",namespace="one",job="kube-state-metrics"}', values: '2x20 stale'}
    alert_rule_test:
      - {eval_time: 40m, alertname: HighlanderDown, exp_alerts: []}
      - {eval_time: 40m, alertname: HighlanderDeliveryStopped, exp_alerts: []}

  - name: all pods are gone, with one piece of evidence in each namespace
    interval: 15s
    input_series:
      - {series: 'up{namespace="failed",job="highlander-nodes",instance="a"}', values: '1x19 0 stale'}
      - {series: 'highlander_faults{kind="ending",namespace="failed",job="highlander-nodes",instance="a"}', values: '0x19 stale'}
      # This pod was well when it was replaced.
      - {series: 'up{namespace="failed",job="highlander-nodes",instance="old"}', values: '1x4 stale'}
      - {series: 'highlander_faults{kind="ending",namespace="failed",job="highlander-nodes",instance="old"}', values: '0x4 stale'}
      - {series: 'up{namespace="ending",job="highlander-nodes",instance="a"}', values: '1x20 stale'}
      - {series: 'highlander_faults{kind="ending",namespace="ending",job="highlander-nodes",instance="a"}', values: '0x19 1 stale'}
      - {series: 'up{namespace="probed",job="highlander-nodes",instance="a"}', values: '1x20 stale'}
      - {series: 'highlander_faults{kind="ending",namespace="probed",job="highlander-nodes",instance="a"}', values: '0x20 stale'}
      - {series: 'up{namespace="probed",job="probe/highlander-nodes"}', values: '1x20 0x180'}
      - {series: 'up{namespace="scaled",job="highlander-nodes",instance="a"}', values: '1x20 stale'}
      - {series: 'highlander_faults{kind="ending",namespace="scaled",job="highlander-nodes",instance="a"}', values: '0x20 stale'}
      - {series: 'kube_statefulset_status_replicas_ready{statefulset="highlander",namespace="scaled",job="kube-state-metrics"}', values: '2x20 0x180'}
      - {series: 'up{namespace="deleted",job="highlander-nodes",instance="a"}', values: '1x20 stale'}
      - {series: 'highlander_faults{kind="ending",namespace="deleted",job="highlander-nodes",instance="a"}', values: '0x20 stale'}
      - {series: 'kube_statefulset_status_replicas_ready{statefulset="highlander",namespace="deleted",job="kube-state-metrics"}', values: '2x20 stale'}
      # These have only moved.
      - {series: 'up{namespace="moved",job="highlander-nodes",instance="a"}', values: '1x20 stale'}
      - {series: 'highlander_faults{kind="ending",namespace="moved",job="highlander-nodes",instance="a"}', values: '0x20 stale'}
    promql_expr_test:
      - expr: count by (alertname, namespace) (ALERTS{alertname=~"HighlanderDown|HighlanderDeliveryStopped", alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="HighlanderDown",namespace="failed"}', value: 1}
          - {labels: '{alertname="HighlanderDeliveryStopped",namespace="failed"}', value: 1}
          - {labels: '{alertname="HighlanderDown",namespace="ending"}', value: 1}
          - {labels: '{alertname="HighlanderDeliveryStopped",namespace="ending"}', value: 1}
          - {labels: '{alertname="HighlanderDown",namespace="probed"}', value: 1}
          - {labels: '{alertname="HighlanderDeliveryStopped",namespace="probed"}', value: 1}
          - {labels: '{alertname="HighlanderDown",namespace="scaled"}', value: 1}
          - {labels: '{alertname="HighlanderDeliveryStopped",namespace="scaled"}', value: 1}
          - {labels: '{alertname="HighlanderDown",namespace="deleted"}', value: 1}
          - {labels: '{alertname="HighlanderDeliveryStopped",namespace="deleted"}', value: 1}

  - name: one of two nodes is down, and the other misses some scrapes
    interval: 15s
    input_series:
      - {series: 'up{namespace="one",job="highlander-nodes",instance="a"}', values: '0x200'}
      - {series: 'up{namespace="one",job="highlander-nodes",instance="b"}', values: '1x150 0x3 1x50'}
      - {series: 'up{namespace="one",job="probe/highlander-nodes"}', values: '0x200'}
    alert_rule_test:
      - {eval_time: 38m30s, alertname: HighlanderDeliveryStopped, exp_alerts: []}

  - name: a node restarts within a minute
    interval: 15s
    input_series:
      - {series: 'up{namespace="one",job="highlander-nodes",instance="a"}', values: '1x20 0x2 1x20'}
    alert_rule_test:
      - {eval_time: 5m45s, alertname: HighlanderDown, exp_alerts: []}

  - name: only a standby is refused
    interval: 15s
    input_series:
      - {series: 'highlander_faults{kind="refusals",namespace="one",job="highlander-nodes",instance="a"}', values: '1x200'}
      - {series: 'highlander_standby_faults{kind="refusals",namespace="one",job="highlander-nodes",instance="a"}', values: '1x200'}
    alert_rule_test:
      - {eval_time: 40m, alertname: HighlanderDeliveryStopped, exp_alerts: []}

  - name: the promoted replica is refused
    interval: 15s
    input_series:
      - {series: 'highlander_faults{kind="refusals",namespace="promoted",job="highlander-nodes",instance="a"}', values: '1x200'}
      - {series: 'highlander_standby_faults{kind="refusals",namespace="promoted",job="highlander-nodes",instance="a"}', values: '0x200'}
      - {series: 'highlander_faults{kind="refusals",namespace="both",job="highlander-nodes",instance="a"}', values: '2x200'}
      - {series: 'highlander_standby_faults{kind="refusals",namespace="both",job="highlander-nodes",instance="a"}', values: '1x200'}
    promql_expr_test:
      - expr: count by (alertname, namespace) (ALERTS{alertname="HighlanderDeliveryStopped", alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="HighlanderDeliveryStopped",namespace="promoted"}', value: 1}
          - {labels: '{alertname="HighlanderDeliveryStopped",namespace="both"}', value: 1}

  - name: a node that leads nothing is stuck, and can't resolve the storage
    interval: 15s
    input_series:
      - {series: 'highlander_faults{kind="core_stuck",namespace="one",job="highlander-nodes",instance="a"}', values: '1x200'}
      - {series: 'highlander_faults{kind="no_address",namespace="one",job="highlander-nodes",instance="a"}', values: '1x200'}
      - {series: 'highlander_leader{namespace="one",job="highlander-nodes",instance="a"}', values: '0x200'}
      - {series: 'highlander_leader{namespace="one",job="highlander-nodes",instance="b"}', values: '1x200'}
    alert_rule_test:
      - {eval_time: 40m, alertname: HighlanderDeliveryStopped, exp_alerts: []}

  - name: a leader is stuck, or can't resolve the storage
    interval: 15s
    input_series:
      - {series: 'highlander_faults{kind="core_stuck",namespace="stuck",job="highlander-nodes",instance="a"}', values: '1x200'}
      - {series: 'highlander_leader{namespace="stuck",job="highlander-nodes",instance="a"}', values: '1x200'}
      - {series: 'highlander_faults{kind="no_address",namespace="dns",job="highlander-nodes",instance="a"}', values: '1x200'}
      - {series: 'highlander_leader{namespace="dns",job="highlander-nodes",instance="a"}', values: '1x200'}
    promql_expr_test:
      - expr: count by (alertname, namespace) (ALERTS{alertname="HighlanderDeliveryStopped", alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="HighlanderDeliveryStopped",namespace="stuck"}', value: 1}
          - {labels: '{alertname="HighlanderDeliveryStopped",namespace="dns"}', value: 1}

  - name: a silent group is retired
    interval: 15s
    input_series:
      - {series: 'up{namespace="one",job="highlander-nodes",instance="a"}', values: '1x400'}
      - {series: 'highlander_promoted_info{group="eu",namespace="one",job="highlander-nodes",instance="a"}', values: '1x280 stale'}
      - {series: 'highlander_faults{kind="nothing_promoted",namespace="one",job="highlander-nodes",instance="a"}', values: '0x282 1x20 0x100'}
      - {series: 'process_start_time_seconds{namespace="one",job="highlander-nodes",instance="a"}', values: '0x400'}
    alert_rule_test:
      - {eval_time: 80m, alertname: HighlanderNothingPromoted, exp_alerts: []}

  - name: a group stays silent, and one node forgets it at a restart
    interval: 15s
    input_series:
      - {series: 'up{namespace="known",job="highlander-nodes",instance="a"}', values: '1x400'}
      - {series: 'highlander_promoted_info{group="eu",namespace="known",job="highlander-nodes",instance="a"}', values: '1x280 stale'}
      - {series: 'highlander_faults{kind="nothing_promoted",namespace="known",job="highlander-nodes",instance="a"}', values: '0x282 1x120'}
      - {series: 'process_start_time_seconds{namespace="known",job="highlander-nodes",instance="a"}', values: '0x400'}
      - {series: 'up{namespace="restarted",job="highlander-nodes",instance="a"}', values: '1x400'}
      - {series: 'highlander_promoted_info{group="eu",namespace="restarted",job="highlander-nodes",instance="a"}', values: '1x280 stale'}
      - {series: 'highlander_faults{kind="nothing_promoted",namespace="restarted",job="highlander-nodes",instance="a"}', values: '0x282 1x20 0x100'}
      - {series: 'process_start_time_seconds{namespace="restarted",job="highlander-nodes",instance="a"}', values: '0x303 4560x100'}
    promql_expr_test:
      - expr: count by (alertname, namespace) (ALERTS{alertname="HighlanderNothingPromoted", alertstate="firing"})
        eval_time: 80m
        exp_samples:
          - {labels: '{alertname="HighlanderNothingPromoted",namespace="known"}', value: 1}
          - {labels: '{alertname="HighlanderNothingPromoted",namespace="restarted"}', value: 1}

  - name: the leader is replaced while Prometheus restarts
    interval: 15s
    input_series:
      - {series: 'highlander_leader{namespace="one",job="highlander-nodes",instance="a"}', values: '1x40'}
      - {series: 'highlander_leader{namespace="one",job="highlander-nodes",instance="b"}', values: '0x40 _ 1x40'}
    alert_rule_test:
      - {eval_time: 11m, alertname: HighlanderTwoLeaders, exp_alerts: []}
      - {eval_time: 11m30s, alertname: HighlanderTwoLeaders, exp_alerts: []}
      - {eval_time: 14m45s, alertname: HighlanderTwoLeaders, exp_alerts: []}

  - name: two nodes have led for just over a minute
    interval: 15s
    input_series:
      - {series: 'highlander_leader{namespace="one",job="highlander-nodes",instance="a"}', values: '1x60'}
      - {series: 'highlander_leader{namespace="one",job="highlander-nodes",instance="b"}', values: '0x39 1x20'}
    promql_expr_test:
      - expr: count by (alertname, namespace) (ALERTS{alertname="HighlanderTwoLeaders", alertstate="firing"})
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="HighlanderTwoLeaders",namespace="one"}', value: 1}

  - name: two nodes lead, and are scraped only every two minutes
    interval: 2m
    input_series:
      - {series: 'highlander_leader{namespace="one",job="highlander-nodes",instance="a"}', values: '1x20'}
      - {series: 'highlander_leader{namespace="one",job="highlander-nodes",instance="b"}', values: '1x20'}
    promql_expr_test:
      - expr: count by (alertname, namespace) (ALERTS{alertname="HighlanderTwoLeaders", alertstate="firing"})
        eval_time: 21m30s
        exp_samples:
          - {labels: '{alertname="HighlanderTwoLeaders",namespace="one"}', value: 1}

  - name: faults last for four minutes, and the last loss is old
    interval: 15s
    input_series:
      - {series: 'highlander_faults{kind="endpoint",namespace="one",job="highlander-nodes",instance="a"}', values: '0x40 1x16 0x40'}
      - {series: 'highlander_faults{kind="samples_lost",namespace="one",job="highlander-nodes",instance="a"}', values: '0x40 1x16 0x40'}
      - {series: 'highlander_verdict{namespace="one",job="highlander-nodes",instance="a"}', values: '0x40 2x16 0x40'}
      - {series: 'highlander_last_loss_timestamp_seconds{cause="late",namespace="one",job="highlander-nodes",instance="a"}', values: '60x100'}
      # HighlanderNothingPromoted reports a silence.
      - {series: 'highlander_last_loss_timestamp_seconds{cause="silence",namespace="one",job="highlander-nodes",instance="a"}', values: '0+15x100'}
    alert_rule_test:
      - {eval_time: 14m15s, alertname: HighlanderFault, exp_alerts: []}
      - {eval_time: 14m15s, alertname: HighlanderLosingSamples, exp_alerts: []}
      - {eval_time: 14m15s, alertname: HighlanderDeliveryStopped, exp_alerts: []}
      - {eval_time: 14m15s, alertname: HighlanderLosses, exp_alerts: []}

  - name: a standby is away for ten minutes, and fails its handshakes for five
    interval: 15s
    input_series:
      - {series: 'highlander_promoted_info{group="eu",namespace="one",job="highlander-nodes",instance="a"}', values: '1x200'}
      - {series: 'highlander_source_silence_seconds{group="eu",source="one",namespace="one",job="highlander-nodes",instance="a"}', values: '2x200'}
      - {series: 'highlander_source_silence_seconds{group="eu",source="two",namespace="one",job="highlander-nodes",instance="a"}', values: '2x80 15+15x39 2x80'}
      - {series: 'highlander_tls_handshakes_failed_total{namespace="one",job="highlander-nodes",instance="a"}', values: '0x100 1+1x19 20x80'}
      - {series: 'highlander_promoted_delay_seconds{group="eu",namespace="one",job="highlander-nodes",instance="a"}', values: '0x80 175x39 0x80'}
    alert_rule_test:
      - {eval_time: 30m, alertname: HighlanderNoStandby, exp_alerts: []}
      - {eval_time: 30m, alertname: HighlanderPromotedDelayed, exp_alerts: []}
      - {eval_time: 34m, alertname: HighlanderHandshakesFail, exp_alerts: []}
