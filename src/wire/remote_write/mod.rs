//! The body of a remote write request: a protobuf message in a snappy block or a zstd frame.
//!
//! [`samples`] reads a decoded request for the ledger, and [`selection`] builds a request from a
//! part of one. Each step has a bound, and borrows instead of copying.

pub mod added_label;
pub mod announcement;
pub mod converted;
mod custom_buckets;
pub mod edits;
pub mod encoding;
pub mod error;
pub mod group_labels;
pub mod identity;
pub mod invalid_series;
pub mod label_cache;
pub mod label_text;
pub mod labels;
mod new_symbols;
pub mod packed_series;
pub mod points;
pub mod protobuf;
pub mod protocol;
pub mod relabelled;
pub mod replica_labels;
pub mod samples;
pub mod selection;
pub mod selector;
pub mod series;
pub mod series_set;
pub mod snappy;
pub mod transcode;
pub mod v1;
pub mod write_request;
pub mod zstd;

#[cfg(test)]
mod reference_tests;
