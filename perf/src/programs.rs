//! Finds the programs that are measured.

use std::path::{Path, PathBuf};

use crate::fault::{During, Fault};

/// The path `named`, or the release build of the repository.
pub fn binary(named: Option<&Path>) -> Result<PathBuf, Fault> {
    let path = match named {
        // The proxy runs in a folder of its own.
        Some(path) => std::path::absolute(path).during(path.display())?,
        None => Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/release/highlander"),
    };
    match path.is_file() {
        true => Ok(path),
        false => Err(Fault(format!("{}: not there; build it first", path.display()))),
    }
}

/// All cores of the machine, as `taskset` takes them.
pub fn all_cores() -> Result<String, Fault> {
    Ok(format!("0-{}", std::thread::available_parallelism().during("cores")?.get() - 1))
}
