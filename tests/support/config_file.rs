//! Reads a configuration file from memory.

use std::path::Path;

use highlander::cli::Cli;
use highlander::config::endpoint::{EndpointSetting, TIMEOUT};
use highlander::config::faults::Faults;
use highlander::config::file::ConfigFile;
use highlander::config::named_files::{NamedFiles, ReadText};

/// Parses a file without touching the system: `read` reads the files that it names. Returns the
/// endpoints, or every fault.
pub fn parse(bytes: &[u8], read: ReadText) -> Result<Vec<EndpointSetting>, Vec<String>> {
    let mut faults = Faults::of_file("highlander.yml");
    let named = NamedFiles::in_file(Path::new("highlander.yml"), read);
    let endpoints = ConfigFile::of_bytes(bytes, named, &mut faults).and_then(|file| {
        file.fill(&mut Cli::default(), &mut faults);
        file.source_rules(&mut faults);
        file.endpoints(TIMEOUT, &mut faults)
    });
    if faults.are_none() { Ok(endpoints.unwrap_or_default()) } else { Err(faults.into_all()) }
}
