remote_write:
  - url: http://a/api/v1/write
    write_relabel_configs: [{action: drop}]
    google_iam: {}
    bearer_token: geheim
    bearer_token_file: token
    http_headers: {X-A: {values: [geheim]}}
    follow_redirects: perhaps
    enable_http2: perhaps
    convert_nhcb_to_classic: true
    remote_tiemout: 5s
  - url: http://b/api/v1/write
    bearer_token: geheim
    basic_auth: {username: me}
