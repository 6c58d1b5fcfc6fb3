//! Highlander: a highly available reverse proxy for Prometheus `remote_write`.
//!
//! Several Prometheus servers scrape the same targets and all push to Highlander. While the
//! promoted source is healthy, the storage gets exactly its data. Where it misses a scrape, a
//! standby's scrape is stored whole. The [`ledger`] decides, and [`proxy`] lists the steps of a
//! request. `docs/architecture.md` has the threads, the rule and the main design decisions.
//!
//! # The promises
//!
//! Tests with real programs and simulations with injected faults check each of them.
//!
//! 1. **Complete.** A scrape that any replica has delivered is stored, except for the limits that
//!    `docs/failover.md` lists.
//! 2. **Acknowledged means placed.** A 2xx is sent only when each sample of the request has been
//!    acknowledged by the endpoints, is held, or is covered by a better source's scrape. Held
//!    requests survive a crash only in the [`journal`]: with `--hold-dir`, or on the next leader.
//! 3. **Once.** A series gets one sample for each round, and a target shows the series of one
//!    replica's scrape. After a request without a response, or a leader's failure, samples may be
//!    sent again; `docs/cluster.md` says when another replica's may be stored as well.
//! 4. **In order.** The timestamps of a series never go back at an endpoint, if the source itself
//!    sends in order and the endpoint is not configured to accept late samples.
//! 5. **Bounded.** Every buffer has a limit ([`base::limits`]). At a limit the response is 503 with
//!    Retry-After, so that the sender's WAL keeps the data. A Prometheus would drop it after a 429.
//! 6. **Byte for byte.** A healthy promoted source's request and its response pass unchanged,
//!    except for `Host`, hop-by-hop headers, `X-Highlander-Instance` and the `highlander_*`
//!    parameters. A body is re-encoded only to remove replica labels, to send a part of it, or for
//!    an endpoint that refuses zstd, version 2.0 or an invalid series ([`upstream`]).
//! 7. **Any payload.** The election works for any HTTP request. Requests that are not remote write
//!    are forwarded only for the promoted source.
//! 8. **Never worse than writing directly.** Within the same limits, a storage eventually gets what
//!    it would have accepted from a Prometheus. A 5xx is never a reason to drop a valid sample.
//!
//! # Glossary
//!
//! | word | meaning |
//! |---|---|
//! | source | one Prometheus replica, however many connections it uses |
//! | group | sources that send the same data: a tenant and a `highlander_group` |
//! | promoted, standby | the preferred source, usually that with the highest weight; the others |
//! | seat | a position for a promoted source. A group gets a further seat, shown as `#2`, for sources that send other series, such as another shard ([`election::seats`]) |
//! | view | the published state of a seat: which source is promoted, and which node leads |
//! | hand-over | the time from a failover until the samples held for it have been sent |
//! | endpoint | a remote write receiver that Highlander sends to |
//! | ledger | a group's table of the newest stored sample of each series, with the samples that are held |
//! | round | one scrape interval of a series, which gets one sample |
//! | covered, filled, passed, late | fates of a standby's sample: its round is stored; it is stored in a gap; the promoted source lacks its series on purpose; it came after newer ones were stored |
//! | low mark | the time before which nothing is held, and no promoted source has anything left to send |
//! | journal | records of held and sent requests, for a restart (`--hold-dir`) or as *copies* for the next leader |

pub mod access;
pub mod admin;
pub mod base;
pub mod cli;
pub mod cluster;
pub mod config;
pub mod credentials;
pub mod ctl;
pub mod demo;
pub mod election;
pub mod http_client;
pub mod journal;
pub mod ledger;
pub mod proxy;
pub mod queue;
pub mod runtime;
pub mod server;
pub mod tls;
pub mod upstream;
pub mod verify;
pub mod wire;

// The support module is shared with the fuzz targets, where this crate is called `highlander`.
#[cfg(test)]
extern crate self as highlander;
#[cfg(test)]
#[path = "../tests/support/mod.rs"]
pub mod support;
