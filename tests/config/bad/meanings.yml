# Each value can mean two things, and both are told.
health_tick: 5
health_expiry: 5M
hold_window: 1,500s
max_body: 20
hold_memory: 1,500MiB
log_level: verbose
cluster_connect: 6746
health-tick: 5s
remote_write:
  - url: storage:8428/api/v1/write
    name: "a\u202eb"
min_coverage: 0.8
web.listen-address: 9091
cluster_advertise: 10.0.0.1
