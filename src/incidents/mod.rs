//! The one account of what is wrong, lost or assumed. Page, `status`, log and metrics show these
//! records.
//!
//! The [diagnosis](crate::diagnosis) makes [findings](finding). The [tracker] turns them into
//! incidents with a start and an end, and the [verdict] is made from the open ones.
//!
//! `kind.rs` lists the kinds of incidents, and `loss_list.rs` is the list of losses. Search for
//! `losses.add` and `on_lost` to find where its entries come from. `src/ledger/reports/survey.rs`
//! compares the replicas' targets.

pub mod assumption;
pub mod assumptions;
pub mod finding;
pub mod kind;
pub mod loss;
pub mod loss_list;
pub mod shown;
pub mod tracker;
pub mod verdict;
