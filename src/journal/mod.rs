//! The journal: held and sent requests, written down so that they outlive the process.
//!
//! One kind of [`record`] goes two ways: into the files of `--hold-dir` for the next process
//! ([`io::writer`], [`io::hold_dir`], [`io::recovery`]), and as a copy to the node that would lead next ([`outbox`]).
//! Either takes records in by [`io::summaries`], and goes on from them by
//! [`inheritance`](crate::election::io::inheritance); their requests go through the [`ledger`](crate::ledger) like live ones.
//! [`proxy::journaling`](crate::proxy::journaling) writes
//! them on the way of a request. A [transfer](io::transfer) between nodes consists of records too.

pub mod io;
pub mod outbox;
pub mod record;
