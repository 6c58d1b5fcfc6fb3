# Faults of every kind: all of them are told at once.
listen:
  - 127.0.0.1:9091
  - 127.0.0.1:9091
health_tick: soon
healthexpiry: 5s
hold_memory: lots
global: {scrape_interval: 15s}
cluster_insecure: perhaps
driver:
cores: [1, 2]
remote_write:
  - url: ftp://storage
    remote_timeout: 10ms
    basic_auth:
      username: a:b
      password: geheim
      password_file: nowhere
  - name: second
