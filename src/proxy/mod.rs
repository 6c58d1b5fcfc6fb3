//! The way of a request on one core.
//!
//! 1. [`acceptor`] assigns the connection to a core, and [`worker`] runs that core's loop.
//! 2. [`conn`] reads a request from the [`source_stream`]. `read_body` refuses one that is too large.
//! 3. [`source_resolver`] finds its source and decides its route.
//! 4. `conn/write_request.rs` follows the route:
//!    * **forward**: [`fan_out`] sends the request to the endpoints over
//!      [`upstream::delivery`](crate::upstream::delivery), and `queueing.rs` puts it into their queues,
//!      which [`queue::io::sender`](crate::queue::io::sender) empties.
//!    * **hold**: [`handover::io::replay_buffer`](crate::handover::io::replay_buffer) keeps it. After a
//!      failover, [`handover::io::coordinator`](crate::handover::io::coordinator) has [`replay`] send it.
//!    * **park**, **filter**, **relay**: it waits for a hand-over, passes the filter of one, or goes to the
//!      leader.
//! 5. `conn/answer.rs` sends the answer back.
//!
//! With `--hold-dir`, and in a cluster, [`journaling`] records each request that is held or forwarded.
//!
//! A request waits for no lock, except for the short one of a queue's inbox. Its one look at shared state is
//! the group's published [view](crate::election::group_view).
//!
//! Beside the cores runs the [`ticker`]. At every beat it wakes them, and has the election check each group
//! with what its [`group_monitor`] remembers. Both are here and not in `election`, because they bring the
//! cores, the election and the hand-overs together.

pub mod acceptor;
pub mod authenticator;
pub mod conn;
pub mod core;
pub mod failed_replays;
pub mod fan_out;
pub mod group_monitor;
pub mod journaling;
mod queueing;
pub mod replay;
mod source_keys;
pub mod source_resolver;
pub mod source_stream;
pub mod ticker;
pub mod worker;
