//! Units, addresses, secrets and bounds that every other module may use. No I/O.

pub mod amount;
pub mod fairness;
pub mod limits;
pub mod net;
pub mod out_of_order;
pub mod secret;
pub mod source_key;
pub mod text;
pub mod time;
pub mod word;
