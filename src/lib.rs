//! Highlander: a highly available reverse proxy for Prometheus `remote_write`.
//!
//! Several Prometheus servers scrape the same targets and all push to Highlander; exactly one of
//! them, the promoted source, reaches the long-term storage. When it fails, another takes over.
//! There can be only one.
//!
//! # The promises
//!
//! People put this in front of all their metrics. What they may rely on, each checked by tests that
//! can fail, and by a simulation under faults:
//!
//! 1. **One voice.** For a group, at any moment, only the promoted source's data goes out. While a
//!    hand-over is open this holds series by series.
//! 2. **Nothing acknowledged is lost.** A 2xx is sent only when the endpoint has acknowledged the
//!    request, or it is kept where a hand-over finds it, or all of its samples are covered by what
//!    was delivered. Kept requests outlive this process in the [`journal`]: with `--hold-dir`, or on the
//!    next leader of a cluster.
//! 3. **No overlap.** At a hand-over, per series, only samples newer than the newest one delivered go
//!    out. Samples of two replicas are never interleaved.
//! 4. **Order.** Per series, timestamps never go back at an endpoint, as long as the source itself
//!    sends in order.
//! 5. **Bounded.** Every buffer has a limit ([`base::limits`]). At the limit the answer is 503 with
//!    Retry-After, so that the sender's WAL keeps the data; never 429, which Prometheus drops.
//! 6. **Byte for byte.** The promoted source's request reaches the endpoint unchanged, but for
//!    `Host`, hop-by-hop headers, `X-Highlander-Instance` and the `highlander_*` parameters. Its
//!    answer comes back unchanged. Only an endpoint that refuses zstd, version 2.0 or an invalid series
//!    gets the body written anew ([`upstream`]).
//! 7. **Any payload.** The election works for any HTTP request. What is not remote write is switched
//!    without a hand-over.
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
//! | promoted, standby | the source whose data goes out; the others |
//! | seat | place of a promoted source: one in each group, and a further one for sources that send other series. That is a group of its own, `#2` ([`election::seats`]) |
//! | view | the published answer to "who is promoted, and which node leads", with an epoch that only rises |
//! | node, leader | one process of a cluster; the node that decides and forwards for a group |
//! | term | a count of a group's changes of leader |
//! | lease | a leader's right to lead until a point in time |
//! | settled | state of a node that knows the groups of its cluster, and may lead |
//! | relay token | sealed statement of a node about the sender of a request that it relays |
//! | trusted proxy | a load balancer that is believed about its clients' addresses |
//! | silence, expiry | time since a source's last whole request; the silence after which it is lost |
//! | tick, beat | moment at which silence is checked; moment, ten times a second, at which deadlines are |
//! | forward, hold, park, filter, relay, refuse | routes of a request: to the endpoint; kept for a hand-over; waiting for one; through its filter; to the leader; answered by ourselves |
//! | held, delivered, in doubt | kept requests: of a standby; acknowledged by the endpoint; without an answer |
//! | hand-over | replay of held data after a change of the promoted source: closed during the replay, then open. `highlander ctl handover` is none: it moves the lead to another node |
//! | fallback | the live old source, which keeps its series in an open hand-over until the new one sends them |
//! | watermark | newest delivered time of each series |
//! | low mark | time up to which the promoted source has delivered everything |
//! | journal, copy, inherited | records of held and sent requests for another process; those sent to the next leader; those taken in |
//! | endpoint, edition | a remote write receiver; one version of its configuration |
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
//! ([`handover::io::replay_buffer`]). It takes no lock, but for the short one of a queue.
//!
//! **A tick**, every `--health-tick`: [`proxy::ticker`] checks the silence of all sources and has
//! [`election::promotion`] decide. Its event goes to
//! [`GroupState::on_event`](election::group_state::GroupState::on_event), the one place that publishes a
//! view, by a compare-and-swap over the pure
//! [`GroupView::step`](election::group_view::GroupView::step). Events of requests and of the cluster end
//! there too.
//!
//! **A hand-over** begins with a new view. [`handover::io::coordinator`], a thread of its own, gathers what
//! the cores keep, filters it, and has them send the rest; [`handover::procedure`] tells it the steps.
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
pub mod ctl;
pub mod demo;
pub mod election;
pub mod handover;
pub mod journal;
pub mod ledger;
pub mod proxy;
pub mod queue;
pub mod runtime;
pub mod server;
pub mod tls;
pub mod upstream;
pub mod wire;
