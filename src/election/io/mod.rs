//! The election among threads, and across processes: its state file, and what another process has left.

pub mod inheritance;
pub mod publish;
pub mod state_file;
