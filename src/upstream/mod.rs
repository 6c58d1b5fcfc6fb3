//! Connections to endpoints and to other nodes, and the delivery of remote write over them.
//!
//! Each layer calls the next:
//!
//! | file | job |
//! | --- | --- |
//! | [`redelivery`] | a queued or held request: newer credentials after 401, splitting after 413 |
//! | [`delivery`] | any request: removes invalid series after a 5xx |
//! | [`formats`] | snappy in place of zstd, and 1.0 in place of 2.0 |
//! | [`redirect`] | 307 and 308 |
//! | [`hop`] | the current credential, and the head for an outbound proxy |
//! | [`exchange`] | one request and the head of its response, over a pooled [`conn`] |

pub mod conn;
pub mod delivery;
pub mod endpoint;
pub mod exchange;
pub mod formats;
pub mod hop;
pub mod known_sources;
pub mod loss_list;
pub mod recipient;
pub mod redelivery;
pub mod redirect;
pub mod redirect_servers;
