//! Files that the configuration file names.

use std::io;
use std::path::{Path, PathBuf};

use super::faults::Faults;
use super::section::Section;
use crate::base::secret::Secret;
use crate::runtime::named_file;

/// A function that reads a text file.
pub type ReadText = fn(&Path) -> io::Result<String>;

/// Finds and reads files relative to the configuration file.
pub struct NamedFiles {
    folder: PathBuf,
    read: ReadText,
}

impl NamedFiles {
    /// Resolves paths relative to the folder of the configuration `file`, as Prometheus does.
    pub fn in_file(file: &Path, read: ReadText) -> NamedFiles {
        NamedFiles { folder: file.parent().map(Path::to_owned).unwrap_or_default(), read }
    }

    /// Resolves a path that is written in the configuration file.
    pub fn path(&self, text: &str) -> PathBuf {
        self.folder.join(text)
    }

    /// Returns the text of a file, or adds a fault.
    pub fn read(&self, path: &Path, flag: &str, faults: &mut Faults) -> Option<String> {
        (self.read)(path)
            .map_err(|error| faults.add(flag, format_args!("'{}': {error}", path.display())))
            .ok()
    }

    /// Reads a secret from `key`, or from the file that `key_file` names, without white space
    /// around it, as Prometheus does.
    pub fn secret(
        &self,
        section: &Section<'_>,
        [key, key_file]: [&str; 2],
        faults: &mut Faults,
    ) -> Option<Secret> {
        match (section.node(key), section.node(key_file)) {
            (Some(_), Some(_)) => {
                section.fault(key_file, format_args!("excludes {key}: give one of them"), faults);
                None
            }
            (Some(_), None) => section.text(key, faults).map(Secret),
            (None, Some(_)) => {
                let path = self.path(&section.text(key_file, faults)?);
                let text = self.read(&path, &section.path(key_file), faults)?;
                if text.trim().is_empty() {
                    let what = format!("'{}' is empty", path.display());
                    section.fault(key_file, what, faults);
                    return None;
                }
                Some(Secret(text.trim().to_owned()))
            }
            (None, None) => None,
        }
    }
}

/// Reads the password in the file that a flag names, without its line end, or adds a fault.
pub fn read_password(flag: &str, path: &str, faults: &mut Faults) -> Option<String> {
    match read_text(path.as_ref()) {
        Ok(text) if text.trim().is_empty() => faults.add(flag, format_args!("'{path}' is empty")),
        Ok(text) => return Some(text.trim_end_matches(['\r', '\n']).to_owned()),
        Err(error) => faults.add(flag, format_args!("'{path}': {error}")),
    }
    None
}

/// Reads a short text file.
pub fn read_text(path: &Path) -> io::Result<String> {
    let no_text = |_| io::Error::new(io::ErrorKind::InvalidData, "is no text in UTF-8");
    String::from_utf8(named_file::read(path)?).map_err(no_text)
}
