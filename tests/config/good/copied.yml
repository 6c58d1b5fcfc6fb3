# A stanza as it stands in a prometheus.yml, with all that can be copied over.
remote_write:
- url: "http://mimir:8080/api/v1/push?source=prometheus"
  name: long term mimir
  remote_timeout: 30s
  headers:
    X-Scope-OrgID: team-a
    X-Number: 5
  basic_auth:
    username: me
    password_file: ../password
- url: http://storage:8428/api/v1/write
  # Settings that change nothing here.
  write_relabel_configs: []
  convert_nhcb_to_classic: false
  enable_http2: true
  bearer_token_file: ../password
  follow_redirects: true
  tls_config: {insecure_skip_verify: yes, min_version: TLS12}
- url: https://other/api/v1/write
  basic_auth: {username_file: ../password, password_file: ../password}
  tls_config: {min_version: TLS13, max_version: TLS13}
