//! Highlander: a highly available reverse proxy for Prometheus `remote_write`.
//!
//! Several Prometheus servers scrape the same targets and all push to Highlander. While the
//! promoted source is healthy, the storage gets exactly its data. Where it misses a scrape, a
//! standby's scrape is stored whole. The [`ledger`] decides, and [`proxy`] lists the steps of a
//! request. `docs/architecture.md` has the threads, the rule and the main design decisions.
//!
//! # The order of duties
//!
//! Where two duties conflict, the lower one yields, and what it loses is counted.
//!
//! 1. **The promoted source flows as if it wrote directly.** Each of its samples is sent unless its
//!    round is stored, and nobody else can hold it up for longer than [`ledger::rule::waits`] allows.
//! 2. **A query sees no state that no replica had:** a target shows one replica's scrape.
//! 3. **What only a standby has is filled in,** if the standby is in time for it.
//! 4. **No round is stored twice.**
//!
//! The simulations compare with senders that write directly. Duty 1 is a law there: a seed that
//! breaks it fails. Duties 2 to 4 are rates, which are zero only while targets stay as they
//! are, faults come one at a time, and the standby keeps up.
//! `tests/simulations/rates.rs` has their ceilings, and `docs/limits.md` the limits. The rarest
//! cases stand beside their code, under the heading "Limits" of a module.
//!
//! # What holds besides
//!
//! 1. **Acknowledged means placed.** A 2xx is sent only when each sample of the request has been
//!    acknowledged by the endpoints, is held, or is covered by a better source's scrape. Held
//!    requests survive a crash only in the [`journal`]: in `--hold-dir`, or on the next leader.
//! 2. **In order.** A standby's sample is not sent after a newer one of its series, unless the
//!    endpoints are configured to accept that. About the promoted source's, the storage decides.
//! 3. **Bounded.** Every buffer has a limit ([`base::limits`]). At a limit the response is 503 with
//!    Retry-After, so that the sender's WAL keeps the data. A Prometheus would drop it after a 429.
//! 4. **Byte for byte.** A healthy promoted source's request and its response pass unchanged,
//!    except for `Host`, hop-by-hop headers, `X-Highlander-Instance` and the `highlander_*`
//!    parameters. A body is re-encoded only to remove replica labels, to [`relabel`] it, to send a part of
//!    it, or for an endpoint that refuses zstd, version 2.0 or an invalid series ([`upstream`]).
//! 5. **Any payload.** The election works for any HTTP request. Requests that are not remote write
//!    are forwarded only for the promoted source. A query has no source, and is always passed on.
//!
//! # Glossary
//!
//! `docs/glossary.md` explains the terms that users meet, such as source, group, seat, promoted,
//! standby, endpoint, ledger, round, hold window and hand-over. The code adds these:
//!
//! | word | meaning |
//! |---|---|
//! | view | the published state of a seat ([`election::seats`]): which source is promoted, and which node leads |
//! | covered, filled, passed, late | fates of a standby's sample: its round is stored; it is stored in a gap; the promoted source lacks its series on purpose; it came after newer ones were stored |
//! | hole, gap | rounds of one series that the promoted source lacks; rounds in which it was away, and has no `up` |
//! | window | the span of `--hold-window` |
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
pub mod diagnosis;
pub mod election;
pub mod http_client;
pub mod incidents;
pub mod journal;
pub mod ledger;
pub mod proxy;
pub mod queue;
pub mod relabel;
pub mod runtime;
pub mod sender;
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
