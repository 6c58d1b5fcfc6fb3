//! The proxy over real sockets, on io_uring and on epoll: accepted, changed and refused requests.
//! The endpoint is a thread of the test.

mod access;
mod actions;
mod admin;
mod admin_faults;
mod admin_metrics;
mod answers;
mod arrival;
mod balancer;
mod bounds;
mod cluster;
mod copies;
mod denied;
mod election;
mod encodings;
mod fan;
pub mod handover;
pub mod hold_dir;
mod hostile;
mod outages;
mod queued;
mod redirects;
mod refused;
mod reload;
mod reload_load;
mod replicas;
mod requests;
mod shards;
mod source_access;
mod stop;
mod storage;
mod tenants;
mod tls;
mod tls_faults;
mod told;
mod trouble;
mod versions;
