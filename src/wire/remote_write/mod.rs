//! The body of a remote write request: a protobuf message in a snappy block or a zstd frame.
//!
//! Forwarded requests are never decoded, so nothing here runs for them, except a look at the first
//! timestamp now and then. Each step has a bound, and borrows instead of copying.

pub mod announcement;
#[cfg(any(test, feature = "reference"))]
pub mod bodies;
pub mod encoding;
pub mod error;
pub mod filter;
pub mod first_series;
pub mod hashed_series;
pub mod invalid_series;
mod labels;
pub mod points;
pub mod protobuf;
pub mod protocol;
#[cfg(any(test, feature = "reference"))]
pub mod reference;
pub mod replica_labels;
pub mod series;
pub mod series_labels;
pub mod series_set;
pub mod snappy;
pub mod survey;
pub mod transcode;
pub mod v1;
pub mod v2;
pub mod write_request;
pub mod zstd;

#[cfg(test)]
mod reference_tests;
