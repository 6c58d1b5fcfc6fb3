# Alert rules for Prometheus. Scrape all nodes of a cluster in one job whose name begins with `highlander`, and each
# further cluster in a job of its own. A critical alert means that data is being lost or doubled, or soon will be.
#
# RUNBOOK.md explains each alert under its name. Publish it where your team reads, and put its address into the
# `runbook_url`s; the chart does so with `prometheusRule.runbookUrl`.
groups:
  - name: highlander
    rules:
      - alert: HighlanderDown
        expr: up{job=~"highlander.*"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} does not answer'
          runbook_url: RUNBOOK.md#highlanderdown

      - alert: HighlanderFault
        expr: highlander_faults{kind!~"samples_lost|nothing_promoted"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The status page of {{ $labels.instance }} says what is wrong: {{ $labels.kind }}'
          runbook_url: RUNBOOK.md#highlanderfault

      - alert: HighlanderLosses
        expr: time() - highlander_last_loss_timestamp_seconds{cause!="silence"} < 600
        labels: {severity: warning}
        annotations:
          summary: 'The status page of {{ $labels.instance }} lists a loss: {{ $labels.cause }}'
          runbook_url: RUNBOOK.md#highlanderlosses

      - alert: HighlanderLosingSamples
        expr: highlander_faults{kind="samples_lost"} > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} has been losing samples for five minutes'
          runbook_url: RUNBOOK.md#highlanderlosingsamples

      - alert: HighlanderNothingPromoted
        # An additional seat, such as `#2`, may vanish because its sources have moved, so it counts only with the fault.
        # The sources keep their data while no node runs or leads: that is HighlanderDeliveryStopped.
        expr: >-
          (max by (job, tenant, group) (max_over_time(highlander_promoted_info{group!~".*#[0-9]+"}[1h]))
            or (max by (job, tenant, group) (max_over_time(highlander_promoted_info[1h]))
              and on (job) highlander_faults{kind="nothing_promoted"} > 0))
          unless on (job, tenant, group) highlander_promoted_info
          unless on (job, tenant, group) max by (job, tenant, group) (highlander_leader) == 0
          and on (job) up == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'No source of group "{{ $labels.group }}" is there: nothing of it is stored'
          runbook_url: RUNBOOK.md#highlandernothingpromoted

      - alert: HighlanderDeliveryStopped
        # Nothing is lost yet: a Prometheus keeps its data for two hours.
        expr: >-
          max by (job) (up{job=~"highlander.*"}) == 0
          or max by (job, tenant, group) (highlander_leader) == 0
          or max by (job, instance) (highlander_verdict == 2
            unless on (job, instance) highlander_faults{kind=~"samples_lost|nothing_promoted"} > 0)
          or max by (job, instance) (highlander_faults{kind=~"core_stuck|refusals|no_address"}) > 0
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: 'Data of {{ $labels.job }} has not reached the storage for 15 minutes'
          runbook_url: RUNBOOK.md#highlanderdeliverystopped

      - alert: HighlanderTwoLeaders
        expr: sum by (job, tenant, group) (highlander_leader) > 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} nodes lead group "{{ $labels.group }}": its samples may be stored twice'
          runbook_url: RUNBOOK.md#highlandertwoleaders

      - alert: HighlanderNoStandby
        expr: >-
          max by (job, tenant, group) (count by (job, instance, tenant, group) (min_over_time(highlander_source_silence_seconds[11m]) < 120)) < 2
          and on (job, tenant, group) highlander_promoted_info
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'Group "{{ $labels.group }}" has one living source: if that one dies there is a gap'
          runbook_url: RUNBOOK.md#highlandernostandby

      - alert: HighlanderPromotedDelayed
        # A sample may wait for --hold-window and 20 s more. Raise this limit if you raise that flag.
        expr: highlander_promoted_delay_seconds > 180
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'Data of the promoted source of group "{{ $labels.group }}" has waited on {{ $labels.instance }} for {{ $value | humanizeDuration }}'
          runbook_url: RUNBOOK.md#highlanderpromoteddelayed

      - alert: HighlanderHandshakesFail
        expr: rate(highlander_tls_handshakes_failed_total[5m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} refuses connections of sources in the TLS handshake, or they refuse it'
          runbook_url: RUNBOOK.md#highlanderhandshakesfail
