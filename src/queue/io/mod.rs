//! Files, thread and sender of an endpoint's queue.
//!
//! Three crates were considered instead. `okaywal` (0.3.1) calls its format unstable and itself not
//! ready for production, and can't tell how far records were sent. `yaque` (0.6.6) writes its state
//! only when it is dropped, and syncs nothing. `queue-file` (1.4) is one ring without checksums.

pub mod aside_files;
pub mod deletion;
pub mod disk;
pub mod disk_queue;
pub mod handle;
pub mod inbox;
pub mod notice;
pub mod progress;
pub mod reader;
pub mod recovery;
pub mod sender;
pub mod spare_files;
pub mod waker;
pub mod writer;
