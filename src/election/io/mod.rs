//! The election's side effects: publishing views, the state file, and resuming from another
//! process.

pub mod inheritance;
pub mod publish;
pub mod state_file;
