# The configuration of Highlander. After a change:
#
#     highlander check /etc/highlander/highlander.yml && systemctl reload highlander
#
# Every flag of `highlander --help` is a key here, except --config, --version and --help: its long name, with _
# for -. Lines that begin with # show defaults and examples. A reload refuses changes that need a restart, and
# names them. With a fault in this file the service does not start, and its log names the fault. All keys are
# explained in /usr/share/doc/highlander/docs/configuration.md.

# The storage, written as in a prometheus.yml. With several entries each of them gets all data.
remote_write:
  - url: http://localhost:8428/api/v1/write
    # basic_auth:
    #   username: me
    #   password_file: password         # beside this file: chgrp highlander, chmod 0640
    # A queue on disk, for an endpoint that is often away:
    # delivery: queued
    # queue:
    #   dir: /var/lib/highlander/queue
    #   max_size: 10GiB

# Address for the Prometheus servers. They push to http://HOST:9091/api/v1/write?highlander_weight=50
listen: 0.0.0.0:9091

# TLS and users for these servers, in the format of Prometheus' web.config.file.
# web_config: web.yml                  # beside this file: chgrp highlander, chmod 0640

# Address for metrics, status, health and steering. It asks for no password: leave it on loopback, or behind
# a firewall.
admin: 127.0.0.1:9092

# File that keeps the promoted source over a restart.
state: /var/lib/highlander/promoted

# Folder in which held requests outlive the process.
hold_dir: /var/lib/highlander/hold
# hold_dir_size: 2GiB

# External labels that only tell replicas apart. They are removed from the series; [] keeps all labels.
# replica_labels: prometheus_replica,__replica__

# Silence after which a source without a connection is lost and another takes over.
# health_expiry: 5s

# Load balancers that are believed about the addresses of sources, and weights that sources can't choose.
# trusted_proxies: [10.0.0.1, 10.1.0.0/16]
# sources: [{match: {ip: 10.0.0.7}, weight: 50}]     # or by user, cert or source

# A standby's samples fill each missed scrape (series), only gaps in which the promoted source was away (source), or none (off).
# merge: series

# The longest time that a sample waits for another source, and the memory for ledgers and held requests.
# hold_window: 2m
# hold_memory: 512MiB

# The longest time that the promoted source waits while standbys fill a time in which it was away.
# gap_wait: 10m

# Several nodes. All need the same key: head -c 32 /dev/urandom | base64
# cluster_bind: 10.0.0.1:6746
# cluster_connect: [10.0.0.1:6746, 10.0.0.2:6746]
# cluster_key_file: keys                # beside this file: chgrp highlander, chmod 0640
