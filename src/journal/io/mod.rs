//! The files of the journal, and its contact with the groups.

pub mod hold_dir;
pub mod recovery;
pub mod summaries;
pub mod transfer;
pub mod writer;
