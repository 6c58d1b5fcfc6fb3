//! HTTP/1.1, strict with requests and exact with what is passed on.
//!
//! Two parties must never read one byte stream differently: a request that a proxy and an endpoint
//! cut at different places smuggles a second one past the first. So everything that two parsers
//! could understand in two ways is refused.
//!
//! monoio-http 0.3 is not used: it panics on long header names, accepts two lengths, and bounds
//! neither heads nor bodies.

pub mod accept;
pub mod answer;
pub mod body;
pub mod credentials;
pub mod date;
pub mod destination;
pub mod form;
pub mod forward_proxy;
pub mod forwarded;
pub mod head;
pub mod loan;
pub mod meaning;
pub mod odd_parameter;
pub mod page;
pub mod redirect;
pub mod reply;
pub mod rewrite;
pub mod storage_path;
pub mod tenant;
pub mod url;
pub mod user_agent;
