//! Prometheus' `write_relabel_configs`: labels in, labels out.
//!
//! The rules act on what goes to one endpoint, after the ledger has decided. So the ledger still sees
//! `up`, which a filter in the sender would take from it. Their meaning is that of Prometheus 3, and
//! `tests/real/relabel.rs` compares the two.

mod go_syntax;
mod memory;
pub mod pattern;
pub mod rule;
