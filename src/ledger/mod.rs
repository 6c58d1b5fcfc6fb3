//! The ledger: decides which source's samples go to the endpoints.
//!
//! # The problem
//!
//! Two replicas scrape one target every 15 s, `a` at 0, 15, 30 and `b` at 4, 19, 34. The storage should get
//! one sample a round, and each round that either has. If `a` fails to scrape at 15, only `b`'s 19 can fill
//! that round, although `a` is alive and well otherwise. But if a pod comes at second 2, `b`'s 4 must not begin its
//! series: the storage would show a state that neither replica has seen.
//!
//! # The way taken
//!
//! Each series remembers its newest sample that the endpoints have acknowledged, and its interval, the
//! *step*. A sample is *covered* if a stored one of another source lies at most half a step before it, or a
//! later one is stored. It *goes* if no live source may still bring one that belongs before it or in its
//! place. Otherwise it *waits*. A standby's sample goes only on evidence that the better source has missed
//! something: between two good scrapes of that source it is *passed*. [`rule`] has the details.
//!
//! A series holds a window's samples, or two beside old timestamps. In a longer outage the senders get 503 and keep the backlog.
//!
//! # Ways rejected
//!
//! Acknowledging a standby for as long as the storage is down fills any memory, and then something acknowledged has
//! to be dropped.
//!
//! Deciding about whole sources needs no table, but has to guess from pauses and rates whether the promoted
//! source misses something. Storing all replicas is complete, and costs twice as much.
//!
//! Storing every sample that only a standby has puts a pod on two nodes, and mixes the results of two `topk`.
//!
//! # Where to find what
//!
//! | question | file |
//! | --- | --- |
//! | How is the ledger driven? | [`group_ledger`] |
//! | Which sample of a series goes next? | [`rule`] |
//! | Which scrapes has a source made? | [`state::scrapes`], [`state::targets`] |
//! | Which counters does each replica count for itself? | [`state::counters`] |
//! | What is known of a series, and how is it found? | [`state::series`], [`state::past`], [`state::table`] |
//! | What is the interval of a series? | [`state::intervals`] |
//! | How far has a source come? | [`state::sources`], [`state::watermark`], [`state::backlog`], [`state::clocks`] |
//! | Where do samples wait? | [`state::held`], [`state::link`] |
//! | What follows a 5xx or a 429? | [`state::backoff`], [`state::retries`] |
//! | When does a request stay with its sender? | `group_ledger/admission.rs`, [`io::memory`] |
//! | How does another node go on? | [`group_ledger::transfer`], [`io::driver::transfer`] |
//! | What becomes of a sample that comes late? | [`state::gaps`] |
//! | How are lost rounds counted? | `group_ledger/losses.rs` |
//! | Which sources are replicas of each other? | [`state::overlap`], [`state::label_watch`] |
//! | What do operators see of it? | [`reports::survey`], [`reports::timeline`], [`reports::counts`], [`reports::missed`] |
//! | How do bodies, the election and the cores come in? | [`io`] |
//!
//! The files beside `io` are pure. `tests/simulations/ledger` drives them under the judge in `tests/judge`,
//! and its `verdict.rs` lists the limits of the rule.

pub mod group_ledger;
#[cfg(test)]
mod group_ledger_tests;
pub mod io;
pub mod reports;
pub mod rule;
#[cfg(test)]
mod rule_tests;
pub mod state;
