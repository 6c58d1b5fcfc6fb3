//! The journal records held and sent requests, so that they outlive the process.
//!
//! A [`record`] goes to two places: the files in `--hold-dir`, for the next process
//! ([`io::writer`], [`io::hold_dir`], [`io::recovery`]), and the next leader in line, as a copy
//! ([`outbox`]). Both readers load records through [`io::summaries`] and resume through
//! [`inheritance`](crate::election::io::inheritance). Recovered requests pass through the
//! [`ledger`](crate::ledger) like live ones. [`proxy::commit`](crate::proxy::commit) says which
//! records a request needs. A ledger [transfer](io::transfer) between nodes also
//! consists of records.

pub mod io;
pub mod outbox;
pub mod record;
