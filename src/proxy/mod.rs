//! The path of a request, which stays on one core.
//!
//! 1. [`acceptor`] assigns the connection to a core, and [`worker`] runs that core's loop.
//! 2. [`conn`] reads a request from the [`source_stream`]. `read_body` refuses one that is too large,
//!    and [`exposure`] one that would open too much of the storage.
//! 3. [`source_resolver`] has [`sender`](crate::sender) find its source, and [`route`] decides its
//!    route. A query has neither, and `conn/query.rs` passes it on.
//! 4. [`conn`] follows the route. On the leader, and on a mirror, `conn/merge.rs` decodes
//!    the body and asks the group's [`ledger`](crate::ledger) which samples to send now.
//!    [`commit`] puts the steps that follow in order: record, send, wait, answer.
//!    [`fan_out`] sends them to the endpoints through
//!    [`upstream::delivery`](crate::upstream::delivery), or `recipients.rs` has them appended to
//!    queues, which [`queue::io::sender`](crate::queue::io::sender) drains. Other nodes relay the
//!    request to the leader, or wait until there is one ([`parking`]).
//! 5. `conn/answer.rs` writes the response.
//!
//! Large bodies are decoded and encoded by the core's [`side_reader`]. Held samples are sent by
//! [`replay`], on their group's home core. With `--hold-dir`, and in a cluster, [`journaling`]
//! records each request that is held or sent. A separate thread
//! [writes](crate::journal::io::writer) the files.
//!
//! A request reads the group's published [view](crate::election::group_view) without a lock. It
//! borrows its group's ledger through a [lock that no event loop sleeps
//! on](crate::runtime::core_lock). `docs/architecture.md` describes all that the cores share.
//!
//! The [`ticker`] thread wakes the cores that are due, and has the election check each group
//! against the history in its [`group_monitor`].
//!
//! # Where to find what
//!
//! * `serve_request` in `conn.rs` reads the head, checks the login, and identifies source and
//!   group. With `--replica-labels`, `conn/replicas.rs` identifies the sender by the labels in its
//!   body.
//! * `follow_route` in `conn.rs` follows the route that `route.rs` has decided. `conn/relay.rs` relays a
//!   request if another node leads. `conn/forward.rs` forwards it without decoding if its source is
//!   alone, or if it is not remote write.
//! * `src/ledger/io/driver.rs` takes a decoded request. The result of sending returns to the ledger
//!   through `src/upstream/outcome.rs` and `src/ledger/attempt.rs`.
//! * `src/wire/http/reply.rs` lists all reasons for refusing a request. Sizes are checked in
//!   `src/wire/http/head.rs`, by `read_body` in `conn.rs`, by `read_chunks` in `source_stream.rs`,
//!   and by `DiskQueue::add_to_batch`.

pub mod absence_watch;
pub mod acceptor;
pub mod authenticator;
pub mod commit;
pub mod conn;
pub mod core;
pub mod discard_watch;
pub mod disproofs;
pub mod exposure;
pub mod failed_replays;
pub mod fan_out;
pub mod group_monitor;
pub mod inheriting;
pub mod journaling;
pub mod labelled_body;
pub mod parking;
mod query_place;
mod queueing;
mod recipients;
pub mod replay;
pub mod route;
pub mod side_reader;
pub mod silence_watch;
pub mod source_resolver;
pub mod source_stream;
mod tick_schedule;
pub mod ticker;
pub mod worker;
