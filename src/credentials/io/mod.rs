//! The requests to each kind of issuer, and the thread that makes them.

mod aws;
mod azure;
mod client;
mod oauth2;
pub mod renewer;
pub mod watched;

pub use client::read_secret;
