//! The ledger: decides which source's samples go to the endpoints.
//!
//! # The problem
//!
//! Two replicas scrape one target every 15 s, `a` at 0, 15, 30 and `b` at 4, 19, 34. The storage
//! should get one sample per scrape interval (a *round*), and every round that either replica has.
//! If `a`'s scrape at 15 fails, only `b`'s sample at 19 can fill that round, although `a` is
//! otherwise healthy. But if a pod appears at second 2, `b`'s sample at 4 must not start its
//! series: next to `a`'s other series, the storage would show a state that neither replica has
//! seen.
//!
//! # The approach
//!
//! For each series the ledger remembers the interval, and the newest sample that the endpoints have
//! acknowledged. A new sample is *covered*, and discarded, if another source's stored sample lies
//! at most half an interval before it, or if a later sample is stored. It is *sent* if no live
//! source may still deliver an earlier sample, or a better one for the same round. Otherwise it is
//! *held*. A standby's sample is sent only on evidence that the better (higher-ranked) source has
//! missed something: between two good scrapes of that source it is skipped (*passed*). A sample is
//! *settled* once it is stored, discarded or given up. [`rule`] has the details.
//!
//! The promoted source [comes first](crate#the-order-of-duties). Its [waits](rule::waits) have deadlines that
//! nothing renews, and then its samples overtake whatever a standby has before them.
//!
//! A series holds about one `--hold-window` of samples. In a longer outage the senders get 503 and
//! keep the backlog themselves.
//!
//! The rule decides as if time were free. Four files bound what it can cost the promoted source:
//!
//! * `rule/waits.rs` makes every deadline, from the arrival of a request.
//! * `group_ledger/overtaking.rs` ends the wait at that deadline, or when the promoted source is a
//!   window ahead, whatever the rule says.
//! * `group_ledger/failures.rs` retries, forgets or gives up samples that got a 5xx or a 429, with
//!   a pause for each request.
//! * `group_ledger/admission.rs` decides about a 503 without asking the rule. Its `hindrance` lists
//!   each reason to refuse the promoted source, and what ends it.
//!
//! # Rejected alternatives
//!
//! Acknowledging a standby's requests for as long as the storage is down would exhaust any amount
//! of memory, and acknowledged samples would then have to be dropped.
//!
//! Refusing the promoted source whenever it is a window ahead of a waiting sample would let a slow
//! standby fill everything. But one series could then stop the group, and for good if the storage
//! refuses that series.
//!
//! Choosing between whole sources needs no series table, but has to guess from pauses and rates
//! whether the promoted source is missing data. Storing all replicas is complete, but doubles the
//! cost.
//!
//! Storing every sample that only a standby has would show one pod on two nodes, and mix the
//! results of two `topk` rules.
//!
//! # Where to find what
//!
//! | question | file |
//! | --- | --- |
//! | How is the ledger driven? | [`group_ledger`] |
//! | Which sample of a series is sent next? | [`rule`] |
//! | How long does it wait? | [`rule::waits`], [`state::absence`], [`state::outage`] |
//! | What ends the wait of the promoted source? | `group_ledger/overtaking.rs`, [`state::pacing`] |
//! | Which scrapes has a source made? | [`state::scrapes`], [`state::targets`] |
//! | Has a rollout reached only one replica? | `rule/labels.rs`, [`state::pairing`] |
//! | Which counters have a different total on each replica? | [`state::counters`] |
//! | What is known of a series, and how is it found? | [`state::series`], [`state::table`] |
//! | What is the interval of a series? | [`state::intervals`] |
//! | How far has a source progressed? | [`state::sources`], [`state::progress`], [`state::clocks`] |
//! | Are ended series kept for a source that is away? | [`state::usual_sources`] |
//! | Where are samples held? | [`state::held`], [`state::link`] |
//! | What follows a 5xx or a 429? | `group_ledger/failures.rs`, `group_ledger/rate_limit.rs`, [`state::retries`] |
//! | When is a request refused with 503? | `group_ledger/admission.rs`, [`io::memory`] |
//! | What was stored before the ledger began? | `group_ledger/beginning.rs` |
//! | How does another node take over? | [`group_ledger::transfer`], [`io::driver::transfer`] |
//! | What happens to a late sample? | [`state::gaps`] |
//! | How are lost rounds counted? | `group_ledger/losses.rs` |
//! | Which sources are replicas of each other? | [`state::overlap`], [`state::label_watch`] |
//! | Which series keep a replica label, because shards share them? | [`shard_series`] |
//! | What is reported to operators? | [`reports::survey`], [`reports::timeline`], [`state::counts`], [`reports::missed`], [`reports::silent_seats`] |
//! | How is it connected to request bodies, the election and the cores? | [`io`] |
//!
//! Everything outside `io` is free of I/O. `tests/simulations/ledger` drives that code, and
//! its `law.rs` checks duty 1.

pub mod attempt;
pub mod group_ledger;
#[cfg(test)]
mod group_ledger_tests;
pub mod io;
pub mod reports;
pub mod rule;
#[cfg(test)]
mod rule_tests;
pub mod shard_series;
pub mod state;
