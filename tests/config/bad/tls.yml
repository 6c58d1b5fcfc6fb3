remote_write:
  - url: http://a/api/v1/write
    tls_config:
      ca_file: nowhere/ca.pem
      cert_file: ../password
      max_version: TLS10
      insecure_skip_verify: yes
