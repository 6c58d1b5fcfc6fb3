//! Expiring credentials from an issuer: OAuth 2 tokens, Azure tokens and AWS keys.
//!
//! One thread per endpoint fetches and renews them ([`io::renewer`]). They are added to a fresh
//! copy of the HTTP head at each attempt ([`credential`]), so they never reach a queue, the journal
//! or another node.
//!
//! Secrets in files are read again when they change ([`io::watched`]).
//!
//! The clouds' SDKs are not used: each brings a second runtime and some hundred crates, for a few requests
//! whose form has not changed in years.
//!
//! # To add a kind of credential
//!
//! A credential that an issuer renews needs a variant of `Issuer` in `setting.rs`, its keys in
//! `src/config/issuer.rs`, and a fetcher that `io/renewer.rs` calls. A static credential needs only
//! `src/config/authorization.rs`. The chart lists all keys in `_endpoints.tpl`.

pub mod aws_profiles;
pub mod credential;
pub mod denials;
pub mod io;
pub mod issued;
pub mod secret_source;
pub mod setting;
pub mod sigv4;
