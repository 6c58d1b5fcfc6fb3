//! Generators and oracles for remote write bodies. The unit tests and the fuzz targets include this module by its path.

pub mod bodies;
pub mod reference;
pub mod v2;
