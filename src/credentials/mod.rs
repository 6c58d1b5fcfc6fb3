//! Credentials that an issuer gives out and that end: OAuth 2 tokens, Azure's tokens, and AWS keys.
//!
//! A thread for each endpoint fetches and renews them ([`io::renewer`]). A request gets them in a head of its own,
//! made at each attempt ([`credential`]), so no queue, journal or copy ever has one.
//!
//! The clouds' SDKs are not used: each brings a second runtime and some hundred crates, for a few requests
//! whose form has not changed in years.

pub mod aws_profiles;
pub mod credential;
pub mod denials;
pub mod io;
pub mod issued;
pub mod setting;
pub mod sigv4;
