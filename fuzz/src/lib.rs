//! The fuzz [`targets`] and their shared parts: cuts, a slow reading of heads, the second parsers,
//! inputs made from the fuzzer's bytes, and a count of the memory taken.

#![deny(unsafe_code)]

pub mod blocks;
pub mod choices;
pub mod cuts;
mod hash_keys;
pub mod lines;
pub mod made;
pub mod memory;
pub mod records;
pub mod schema;
pub mod second;
#[path = "../../tests/support/mod.rs"]
pub mod support;
pub mod targets;
