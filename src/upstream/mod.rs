//! Connections to endpoints and to other nodes, and the delivery of remote write over them.
//!
//! Each layer calls the next:
//!
//! | file | its part |
//! | --- | --- |
//! | [`redelivery`] | a queued or held request: newer credentials after 401, halves after 413 |
//! | [`delivery`] | any request: invalid series are taken out after a 5xx |
//! | [`formats`] | snappy in place of zstd, and 1.0 in place of 2.0 |
//! | [`redirect`] | 307 and 308 |
//! | [`hop`] | the credential of the moment, and the form for a proxy |
//! | [`exchange`] | one request and the head of its answer, over a pooled [`conn`] |

pub mod conn;
pub mod delivery;
pub mod endpoint;
pub mod error_streak;
pub mod exchange;
pub mod formats;
pub mod hop;
pub mod known_sources;
pub mod loss_list;
pub mod recipient;
pub mod redelivery;
pub mod redirect;
pub mod redirect_servers;
pub mod waiting;
pub mod way_out;
