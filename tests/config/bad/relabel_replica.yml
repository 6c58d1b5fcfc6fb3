replica_labels: [prometheus_replica]
remote_write:
  - url: http://storage:8428/api/v1/write
    write_relabel_configs:
      - {source_labels: [prometheus_replica], regex: pod-0, action: keep}
      - {source_labels: [prometheus_replica], regex: pod-1, action: drop}
      - {source_labels: [prometheus_replica], regex: "|pod-1", action: drop}
