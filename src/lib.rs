//! Highlander: a highly available reverse proxy for Prometheus `remote_write`.
//!
//! Several Prometheus servers scrape the same targets and all push to Highlander. While the promoted
//! source is well, the storage has exactly its data. Where it misses a scrape, a standby's is taken whole.
//! There can be only one. The [`ledger`] decides, and its page explains the rule.
//!
//! # The promises
//!
//! People put this in front of all their metrics. What they may rely on, each checked by tests that
//! can fail, and by a simulation under faults:
//!
//! 1. **Complete.** A scrape that any replica has delivered is stored, but for the limits in
//!    `docs/failover.md`. Only a stored sample or a better source's good scrapes make a sample needless.
//! 2. **Nothing acknowledged is lost.** A 2xx is sent only when each sample of the request is
//!    acknowledged by the endpoints, held, or covered by a better source's scrape. Held requests outlive this
//!    process in the [`journal`]: with `--hold-dir`, or on the next leader of a cluster.
//! 3. **Once.** A series gets one sample a round, and a target shows the series of one replica's scrape.
//!    A failed scrape leaves no stale marker while another replica goes on ([`ledger::rule`]).
//! 4. **Order.** Per series, timestamps never go back at an endpoint, as long as the source itself
//!    sends in order, and unless the endpoints allow late samples.
//! 5. **Bounded.** Every buffer has a limit ([`base::limits`]). At the limit the answer is 503 with
//!    Retry-After, so that the sender's WAL keeps the data; never 429, which Prometheus drops.
//! 6. **Byte for byte.** A healthy promoted source's request reaches the endpoint unchanged, but for
//!    `Host`, hop-by-hop headers, `X-Highlander-Instance` and the `highlander_*` parameters. Its
//!    answer comes back unchanged. A body is written anew only without its replica labels, if a part
//!    of it goes, or for an endpoint that refuses zstd, version 2.0 or an invalid series ([`upstream`]).
//! 7. **Any payload.** The election works for any HTTP request. Requests that are not remote write are
//!    forwarded for the promoted source alone.
//! 8. **Never worse than writing directly.** A storage gets, sooner or later, what it would have taken
//!    from a Prometheus. A 5xx is never a reason to drop a valid sample.
//!
//! # Words
//!
//! One word per thing, in code, logs, metrics, flags and documents.
//!
//! | word | meaning |
//! |---|---|
//! | source | one Prometheus replica, however many connections it uses |
//! | group | sources that send the same data: a tenant and a `highlander_group` |
//! | weight | `highlander_weight`; the biggest one is promoted |
//! | promoted, standby | the source whose samples go first; the others, which fill its gaps |
//! | seat | place of a promoted source: one in each group, and a further one for sources that send other series. It is shown as a group, `#2`, and shares the first one's ledger ([`election::seats`]) |
//! | view | the published answer to "who is promoted, and which node leads", with an epoch that only rises |
//! | node, leader | one process of a cluster; the node that decides and forwards for a group |
//! | term | a count of a group's changes of leader |
//! | lease | a leader's right to lead until a point in time |
//! | settled | state of a node that knows the groups of its cluster, and may lead |
//! | relay token | sealed statement of a node about the sender of a request that it relays |
//! | trusted proxy | a load balancer that is believed about its clients' addresses |
//! | silence, expiry | time since a source's last whole request; the silence after which it is lost |
//! | tick, beat | moment at which silence is checked; moment, ten times a second, at which deadlines are |
//! | forward, hold, park, relay, refuse | routes of a request: to the endpoint; kept while samples of it wait; waiting for a leader; to the leader; answered by ourselves |
//! | ledger | a group's table of the newest acknowledged sample of each series, with the samples that wait |
//! | step, round | the interval of a series; one step of its time, which gets one sample |
//! | covered, goes, waits | fates of a sample: its round is stored; it is sent now; another source may still bring a better or an earlier one |
//! | filled, late, passed | a stored sample of a standby; one of a gap that its series has gone past; one of a series that a better source's good scrapes lack |
//! | owed, orphan | a series that a source has sent, has not ended, and lacks in a good scrape; one that only a filled scrape had |
//! | front | the oldest sample that a source has pushed lately |
//! | floor | time up to which the storage may have samples that the ledger has never seen |
//! | census | one round's count of the series that a source has in common with the others |
//! | hand-over | time from a change of the promoted source until the samples that waited for it are sent. `highlander ctl handover` is none: it moves the lead to another node |
//! | low mark | time before which nothing is held, and no promoted source has anything to bring |
//! | journal, copy, inherited | records of held and sent requests for another process; those sent to the next leader; those taken in |
//! | endpoint, edition | a remote write receiver; one version of its configuration |
//! | issuer, credential | a server that gives out tokens or keys for an endpoint; one of those ([`credentials`]) |
//! | queue, segment, record | an endpoint's backlog on disk; one of its files; one request in it |
//! | denied, set aside | a request that is answered 401, 403 or 404; such a record, moved out of its queue's way ([`queue::set_aside`]) |
//! | mark | position up to which a queue has been sent |
//!
//! # Where things are
//!
//! One folder for each capability; its `mod.rs` leads on. `docs/development.md` has a table of them, lowest
//! first, with the tests of each. A file imports from its own folder and those above it there, never in a
//! ring. Where a folder has an `io`, the files beside that are pure: no socket, file, thread or clock.
//! `tests/floors.rs` checks both.
//!
//! # Five ways through the program
//!
//! **A request** stays on one core. [`proxy`] lists its steps. It ends at the endpoint
//! ([`upstream::delivery`]), in queues ([`queue::io::handle`]), or among the held ones
//! ([`ledger::io::driver`]). It borrows its own group's ledger
//! ([`ledger::io::registry`]) for the list of its samples.
//!
//! **A tick**, every `--health-tick`: [`proxy::ticker`] checks the silence of all sources and has
//! [`election::promotion`] decide. Its event goes to
//! [`GroupState::on_event`](election::group_state::GroupState::on_event), the one place that publishes a
//! view, by a compare-and-swap over the pure
//! [`GroupView::step`](election::group_view::GroupView::step). Events of requests and of the cluster end
//! there too.
//!
//! **A held sample** waits until [`ledger::rule`] covers it or lets it go, after a request, an answer, a
//! new view or a beat. [`proxy::replay`] sends it from its group's home core. A failover is no more than
//! that: the lost source is no longer awaited.
//!
//! **A datagram** of another node arrives at [`cluster::io::gossip`] and changes a
//! [`cluster::member`], which knows the live nodes, the leaders and their leases.
//! [`cluster::io::cluster_sync`] turns its decisions into events for the groups.
//!
//! **A reload** ([`server`]) reads the configuration again, makes new endpoints and queues, and gives each
//! core its new settings ([`proxy::core`]). A request in flight keeps the settings it began with.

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
