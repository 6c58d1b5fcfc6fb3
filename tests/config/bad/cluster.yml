cluster_connect: [10.0.0.2:6746]
cluster_size: 2
cluster_mode: both
cluster_lease: etcd:2379
cluster_advertise: 10.0.0.1
