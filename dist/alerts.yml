# Alert rules for Prometheus. Scrape all nodes of a cluster in one job whose name begins with `highlander`, and each
# further cluster in a job or namespace of its own.
# A critical alert means that data is not being stored, or is being stored twice.
#
# RUNBOOK.md explains each alert under its name. Publish it where your team reads, and put its address into the
# `runbook_url`s; the chart does so with `prometheusRule.runbookUrl`.
groups:
  - name: highlander
    rules:
      - alert: HighlanderDown
        # A job loses its targets if the pods are gone, but also if they have moved to another shard of Prometheus.
        # So it counts only with evidence that the pods are gone:
        #   - at the last scrape, each node was down or shutting down,
        #   - a static target for the nodes' DNS name is down (job `probe/JOB`, which the chart's Probe makes), or
        #   - kube-state-metrics shows that the StatefulSet has no ready pod, or is deleted.
        # Without the last two, pods that end between two scrapes look like a move, and raise no alert.
        expr: >-
          up{job=~"highlander.*"} == 0
          or (max by (namespace, job) (max_over_time(up{job=~"highlander.*"}[6h])) unless on (namespace, job) up)
            and on (namespace, job) (
              last_over_time((count by (namespace, job) (highlander_faults{kind="ending"} == 0) or 0 * max by (namespace, job) (up{job=~"highlander.*"}))[6h:15s]) == 0
              or label_replace(up{job=~"probe/.+"} == 0, "job", "$1", "job", "probe/(.+)")
              or max_over_time(up{job=~"highlander.*"}[6h])
                and on (namespace) max_over_time(kube_statefulset_status_replicas_ready{statefulset=~".*highlander.*"}[6h])
                and on () kube_statefulset_status_replicas_ready
                unless on (namespace) kube_statefulset_status_replicas_ready{statefulset=~".*highlander.*"} > 0)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'Highlander {{ or $labels.instance $labels.job }} is down'
          runbook_url: RUNBOOK.md#highlanderdown

      - alert: HighlanderFault
        expr: highlander_faults{kind!~"samples_lost|nothing_promoted"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Highlander {{ $labels.instance }} has a fault of kind {{ $labels.kind }}. Its status page says what to do'
          runbook_url: RUNBOOK.md#highlanderfault

      - alert: HighlanderLosses
        expr: time() - highlander_last_loss_timestamp_seconds{cause!="silence"} < 600
        labels: {severity: warning}
        annotations:
          summary: 'Samples were lost ({{ $labels.cause }}). The status page of {{ $labels.instance }} lists them'
          runbook_url: RUNBOOK.md#highlanderlosses

      - alert: HighlanderLosingSamples
        expr: highlander_faults{kind="samples_lost"} > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: 'Samples sent to Highlander {{ $labels.instance }} have not reached the storage for five minutes. Its status page says which, and why'
          runbook_url: RUNBOOK.md#highlanderlosingsamples

      - alert: HighlanderNothingPromoted
        # A seat may vanish because others have taken its targets, so in a group with shards it counts only with the fault.
        # Nodes before 1.3.0 do not say whose fault it is.
        # The sources keep their data while no node runs or leads: that is HighlanderDeliveryStopped.
        # A Prometheus shard may scrape only some nodes. Then it goes by their faults alone, here and below.
        # A group was retired if its fault has ended on a node that has not restarted, and so has not just forgotten it.
        expr: >-
          (max by (namespace, job, tenant, group) (max_over_time(highlander_promoted_info{group!~".*#[0-9]+"}[1h]))
              unless on (namespace, job) max by (namespace, job) (highlander_cluster_members) > count by (namespace, job) (highlander_cluster_members)
              unless on (namespace, job, tenant, group) label_replace(highlander_promoted_info{group=~".*#[0-9]+"}, "group", "$1", "group", "(.*)#[0-9]+")
            or (max by (namespace, job, tenant, group) (max_over_time(highlander_promoted_info[1h]))
              and on (namespace, job) highlander_faults{kind="nothing_promoted"} > 0
              unless on (namespace, job) highlander_group_silent)
            or max by (namespace, job, tenant, group) (highlander_group_silent))
          unless on (namespace, job, tenant, group) highlander_promoted_info
          unless on (namespace, job, tenant, group) max by (namespace, job, tenant, group) (highlander_leader) == 0
          unless on (namespace, job) (max_over_time(highlander_faults{kind="nothing_promoted"}[1h]) > 0
            and on (namespace, job, instance) time() - process_start_time_seconds > 3600
            unless on (namespace, job) highlander_faults{kind="nothing_promoted"} > 0)
          and on (namespace, job) up == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'No replica of group "{{ $labels.group }}" is sending, so none of its data is stored'
          runbook_url: RUNBOOK.md#highlandernothingpromoted

      - alert: HighlanderDeliveryStopped
        # Nothing is lost yet: a Prometheus keeps its data for two hours.
        # A job without targets counts as in HighlanderDown. Nodes that run but can't be scraped look like dead ones.
        # A node that leads no group sends nothing to the storage, and a standby's 503s hold up no data.
        # Nodes before 1.3.0 do not say whom they refuse, so all their refusals count.
        expr: >-
          max by (namespace, job) (up{job=~"highlander.*"}) == 0
          or (max by (namespace, job) (max_over_time(up{job=~"highlander.*"}[6h])) unless on (namespace, job) up)
            and on (namespace, job) (
              last_over_time((count by (namespace, job) (highlander_faults{kind="ending"} == 0) or 0 * max by (namespace, job) (up{job=~"highlander.*"}))[6h:15s]) == 0
              or label_replace(up{job=~"probe/.+"} == 0, "job", "$1", "job", "probe/(.+)")
              or max_over_time(up{job=~"highlander.*"}[6h])
                and on (namespace) max_over_time(kube_statefulset_status_replicas_ready{statefulset=~".*highlander.*"}[6h])
                and on () kube_statefulset_status_replicas_ready
                unless on (namespace) kube_statefulset_status_replicas_ready{statefulset=~".*highlander.*"} > 0)
          or max by (namespace, job, tenant, group) (highlander_leader) == 0
            unless on (namespace, job) (max by (namespace, job) (highlander_cluster_members) > count by (namespace, job) (highlander_cluster_members)
              unless on (namespace, job) highlander_faults{kind="no_leader"} > 0)
          or max by (namespace, job, instance) (highlander_verdict == 2
            unless on (namespace, job, instance) highlander_faults{kind=~"samples_lost|nothing_promoted"} > 0)
          or max by (namespace, job, instance) (highlander_faults{kind=~"core_stuck|no_address"}) > 0
            unless max by (namespace, job, instance) (highlander_leader) == 0
          or max by (namespace, job, instance) (highlander_faults{kind="refusals"} > 0
            unless highlander_faults <= highlander_standby_faults)
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: 'Data of {{ $labels.job }} has not reached the storage for 15 minutes'
          runbook_url: RUNBOOK.md#highlanderdeliverystopped

      - alert: HighlanderTwoLeaders
        # A leader that was replaced while Prometheus restarted gets no stale marker, and seems to lead for five more
        # minutes. So both leaders need a recent scrape or, if scrapes are rare, must have led five minutes ago too.
        expr: >-
          sum by (namespace, job, tenant, group) (highlander_leader and time() - timestamp(highlander_leader) < 60) > 1
          or sum by (namespace, job, tenant, group) (highlander_leader and highlander_leader offset 5m == 1) > 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} nodes lead group "{{ $labels.group }}": its samples may be stored twice'
          runbook_url: RUNBOOK.md#highlandertwoleaders

      - alert: HighlanderNoStandby
        expr: >-
          max by (namespace, job, tenant, group) (count by (namespace, job, instance, tenant, group) (min_over_time(highlander_source_silence_seconds[11m]) < 120)) < 2
          and on (namespace, job, tenant, group) highlander_promoted_info
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'Group "{{ $labels.group }}" has only one replica that is up. If that one fails, there will be a gap'
          runbook_url: RUNBOOK.md#highlandernostandby

      - alert: HighlanderPromotedDelayed
        # A sample may wait for --hold-window and 20 s more. Raise this limit if you raise that flag.
        expr: highlander_promoted_delay_seconds > 180
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'Data of group "{{ $labels.group }}" is delayed in {{ $labels.instance }} by {{ $value | humanizeDuration }}'
          runbook_url: RUNBOOK.md#highlanderpromoteddelayed

      - alert: HighlanderHandshakesFail
        expr: rate(highlander_tls_handshakes_failed_total[5m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'TLS handshakes between senders and {{ $labels.instance }} are failing'
          runbook_url: RUNBOOK.md#highlanderhandshakesfail
