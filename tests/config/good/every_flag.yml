listen: [127.0.0.1:9091, 127.0.0.1:9092]
remote_timeout: 20s
health_tick: 1s
health_expiry: 5s
health_expiry_max: 1m30s
instance_id: node-1
source_identity: auto
trusted_proxies: 127.0.0.1
tenant_headers: [X-Team]
replica_labels: prometheus_replica, __replica__
trust_weight: true
max_body: 32MiB
merge: source
hold_window: 2m
gap_wait: 10m
failback_delay: 5m
hold_memory: 512MiB
hold_dir: hold
hold_dir_size: 2GiB
max_decoded: 64MiB
max_lag: 5m
min_coverage: 90%
state: kept
max_connections: 10000
max_groups: 1000
max_sources: 64
cores: 2
driver: epoll
shutdown_timeout: 30s
log_format: json
log_level: warn
cluster_bind: 127.0.0.1:6746
cluster_connect:
  - 127.0.0.1:6747
  - 127.0.0.1:6748
cluster_advertise: 127.0.0.1:6746
cluster_name: one
cluster_insecure: true
cluster_size: 3
cluster_mode: mirror
cluster_copies: true
cluster_settle: 5s
remote_write:
  - url: http://127.0.0.1:8428/api/v1/write
