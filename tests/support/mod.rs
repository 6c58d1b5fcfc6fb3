//! Test support that the unit tests and the fuzz targets include by its path. The integration tests
//! include the files that they need.

pub mod bodies;
pub mod config_file;
pub mod reference;
pub mod time;
pub mod v2;
