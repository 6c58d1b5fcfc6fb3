//! Hand-overs: requests that are kept for a failover, and their replay when the promoted source
//! changes.
//!
//! * [`kept_requests`]: what a core keeps; [`low_mark`]: what it may release; [`needed_window`]: how soon.
//! * [`procedure`]: the steps of a hand-over. [`io::coordinator`] carries them out.
//! * [`replay`]: the order of the held requests; [`replay_dispatch`]: how many go out at once.
//! * [`sample_filter`]: the samples that still pass, by the [`watermark`] of delivered ones, and
//!   [`delivery_clocks`] that are off.
//! * [`inherited_requests`], [`io::inheritance`]: going on from the journal of another process.
//! * [`io::census_taker`]: lists the series of a group's sources, to tell which are replicas of each other.
//!   The rules are those of [`election::census`](crate::election::census). The work is done here, because
//!   only hand-overs keep bodies, and read them on a thread of their own.

pub mod delivery_clocks;
pub mod history;
pub mod inherited_requests;
pub mod interval_survey;
pub mod io;
pub mod kept_requests;
pub mod low_mark;
pub mod memory;
pub mod needed_window;
pub mod procedure;
pub mod progress;
mod regular_sources;
pub mod replay;
pub mod replay_dispatch;
pub mod sample_filter;
pub mod spells;
pub mod watermark;
