remote_write:
  - url: http://a/api/v1/write
    write_relabel_configs: [{action: drop}]
    metadata_config: {send: false}
    send_exemplars: false
    send_native_histograms: false
    protobuf_message: io.prometheus.write.v2.Request
    google_iam: {}
    bearer_token: geheim
    bearer_token_file: token
    http_headers: {X-A: {values: [geheim]}}
    follow_redirects: perhaps
    enable_http2: perhaps
    failed_request_logging: true
    round_robin_dns: true
    convert_nhcb_to_classic: true
    remote_tiemout: 5s
