remote_write:
  - url: http://me:made-up@a
    lend_credentials_to: [/api/v1/query]
    http_headers:
      X-Api-Key:
        values: [one]
        files: [../password]
    write_relabel_configs:
      - source_labels: [__name__, job]
        regex: (.+)_total;node
        target_label: kind
        replacement: ${1}s
      - action: hashmod
        source_labels: [instance]
        modulus: 4
        target_label: part
      - action: labeldrop
        regex: pod|uid
