remote_write:
  - url: http://a/w
    write_relabel_configs:
      - action: kep
      - source_labels: job, instance
        regex: (a
        action: keep
      - replacement: a
      - action: hashmod
        target_label: t
      - action: labeldrop
        source_labels: [a]
      - action: lowercase
        target_label: t
        replacement: a
      - action: drop
        sourceLabels: [a]
