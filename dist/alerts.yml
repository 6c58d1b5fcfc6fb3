# Alert rules for Prometheus. RUNBOOK.md explains each alert under its name. Scrape all nodes of a cluster in
# one job whose name begins with `highlander`, and each further cluster in a job of its own.
groups:
  - name: highlander
    rules:
      - alert: HighlanderDown
        expr: up{job=~"highlander.*"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} does not answer'
          runbook: RUNBOOK.md#highlanderdown

      - alert: HighlanderFault
        expr: highlander_faults > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The status page of {{ $labels.instance }} says what is wrong: {{ $labels.kind }}'
          runbook: RUNBOOK.md#highlanderfault

      - alert: HighlanderNoLeader
        expr: max by (job, tenant, group) (highlander_leader) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: 'Nobody leads group "{{ $labels.group }}" of tenant "{{ $labels.tenant }}": its sources get 503'
          runbook: RUNBOOK.md#highlandernoleader

      - alert: HighlanderTwoLeaders
        expr: sum by (job, tenant, group) (highlander_leader) > 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} nodes lead group "{{ $labels.group }}": its samples may be stored twice'
          runbook: RUNBOOK.md#highlandertwoleaders

      - alert: HighlanderNothingPromoted
        expr: >-
          (highlander_leader == 1 unless on (job, instance, tenant, group) highlander_promoted_info)
          or
          (max by (job, tenant, group) (max_over_time(highlander_promoted_info[1h]))
            unless on (job, tenant, group) highlander_promoted_info)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'No source of group "{{ $labels.group }}" is there: nothing of it is stored'
          runbook: RUNBOOK.md#highlandernothingpromoted

      - alert: HighlanderNoStandby
        expr: max by (job, tenant, group) (count by (job, instance, tenant, group) (min_over_time(highlander_source_silence_seconds[11m]) < 120)) < 2
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'Group "{{ $labels.group }}" has one living source: if that one dies there is a gap'
          runbook: RUNBOOK.md#highlandernostandby

      - alert: HighlanderFlapping
        expr: >-
          sum by (job, instance) (increase(highlander_promotions_total[15m]))
            > on (job, instance) 6 * count by (job, instance) (highlander_leader)
        labels: {severity: warning}
        annotations:
          summary: 'Seats on {{ $labels.instance }} change hands again and again: {{ $value | humanize }} times in 15 minutes'
          runbook: RUNBOOK.md#highlanderflapping

      - alert: HighlanderSamplesRejected
        expr: increase(highlander_handover_samples_lost_total[10m]) > 0 or increase(highlander_queue_requests_rejected_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: 'An endpoint of {{ $labels.instance }} has rejected what was held or queued for it'
          runbook: RUNBOOK.md#highlandersamplesrejected

      - alert: HighlanderSamplesMissed
        expr: >-
          sum by (job, instance, tenant, group, cause)
            (increase(highlander_source_samples_missed_total{cause=~"late|throttled|denied|refused"}[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: 'Samples of group "{{ $labels.group }}" on {{ $labels.instance }} were not stored: {{ $labels.cause }}'
          runbook: RUNBOOK.md#highlandersamplesmissed

      - alert: HighlanderLosses
        expr: time() - highlander_last_loss_timestamp_seconds{cause!="silence"} < 600
        labels: {severity: warning}
        annotations:
          summary: 'The status page of {{ $labels.instance }} lists a loss of group "{{ $labels.group }}": {{ $labels.cause }}'
          runbook: RUNBOOK.md#highlanderlosses

      - alert: HighlanderReplicaLacksTargets
        expr: highlander_source_targets_lacking > 0 and on (job, instance) highlander_faults{kind="lacking_targets"} > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: '"{{ $labels.source }}" in group "{{ $labels.group }}" lacks {{ $value }} targets that a replica has'
          runbook: RUNBOOK.md#highlanderreplicalackstargets

      - alert: HighlanderPromotedDelayed
        # A sample may wait for --hold-window and 20 s more. Raise this limit if you raise that flag.
        expr: highlander_promoted_delay_seconds > 180
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'Data of the promoted source of group "{{ $labels.group }}" has waited on {{ $labels.instance }} for {{ $value | humanizeDuration }}'
          runbook: RUNBOOK.md#highlanderpromoteddelayed

      - alert: HighlanderHoldFull
        expr: increase(highlander_requests_not_held_total[1m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} does not take what standbys push: they keep it and get 503'
          runbook: RUNBOOK.md#highlanderholdfull

      - alert: HighlanderEndpointFailing
        expr: increase(highlander_endpoint_failures_total[1m]) > 0 or increase(highlander_endpoint_refusals_total[1m]) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: 'Requests of {{ $labels.instance }} fail at an endpoint: the sources keep their data'
          runbook: RUNBOOK.md#highlanderendpointfailing

      - alert: HighlanderEndpointRejects
        expr: sum by (job, instance, endpoint, code) (increase(highlander_endpoint_requests_total{code=~"3xx|401|403|404|429"}[2m])) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: 'Endpoint {{ $labels.endpoint }} answers {{ $labels.code }} to {{ $labels.instance }}: without a queue, samples are lost'
          runbook: RUNBOOK.md#highlanderendpointrejects

      - alert: HighlanderEndpointSlow
        expr: histogram_quantile(0.9, sum by (job, instance, endpoint, le) (rate(highlander_endpoint_duration_seconds_bucket[5m]))) > 5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'Of ten requests to endpoint {{ $labels.endpoint }} from {{ $labels.instance }} one takes longer than 5 seconds'
          runbook: RUNBOOK.md#highlanderendpointslow

      - alert: HighlanderTooMany
        expr: increase(highlander_groups_refused_total[2m]) > 0 or increase(highlander_sources_refused_total[2m]) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} turns requests away: more groups, or sources in one, than it may have'
          runbook: RUNBOOK.md#highlandertoomany

      - alert: HighlanderHandOverHangs
        expr: min_over_time(highlander_handover_open[5m]) == 1 and on (job, instance) increase(highlander_requests_refused_total[1m]) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'A hand-over of group "{{ $labels.group }}" on {{ $labels.instance }} does not come to its end'
          runbook: RUNBOOK.md#highlanderhandoverhangs

      - alert: HighlanderQueueGrows
        expr: deriv(highlander_queue_requests[15m]) > 0 and min_over_time(highlander_queue_requests[15m]) > 100
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'The queue of endpoint {{ $labels.endpoint }} on {{ $labels.instance }} grows'
          runbook: RUNBOOK.md#highlanderqueuegrows

      - alert: HighlanderQueueRefuses
        expr: increase(highlander_queue_requests_refused_total[1m]) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: 'A queue of {{ $labels.instance }} takes nothing: full, or its disk has failed'
          runbook: RUNBOOK.md#highlanderqueuerefuses

      - alert: HighlanderQueueLost
        expr: >-
          increase(highlander_queue_requests_dropped_total[10m]) > 0
          or increase(highlander_queue_places_damaged_total[10m]) > 0
          or increase(highlander_queue_requests_unsendable_total[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: 'Requests in a queue of {{ $labels.instance }} are lost: dropped to make room, or damaged'
          runbook: RUNBOOK.md#highlanderqueuelost

      - alert: HighlanderConfigRefused
        expr: highlander_config_last_reload_successful == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} does not run with the configuration that it was told to read again'
          runbook: RUNBOOK.md#highlanderconfigrefused

      - alert: HighlanderStrangers
        expr: rate(highlander_requests_unauthorized_total[5m]) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} answers 401: a Prometheus that gets it drops what it sent'
          runbook: RUNBOOK.md#highlanderstrangers

      - alert: HighlanderHandshakesFail
        expr: rate(highlander_tls_handshakes_failed_total[5m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} refuses connections of sources in the TLS handshake, or they refuse it'
          runbook: RUNBOOK.md#highlanderhandshakesfail

      - alert: HighlanderCoreStuck
        expr: highlander_core_beat_age_seconds > 5
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: 'Core {{ $labels.core }} of {{ $labels.instance }} does not move'
          runbook: RUNBOOK.md#highlandercorestuck
