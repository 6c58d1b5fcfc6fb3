//! Files that the configuration file names.

use std::io;
use std::path::{Path, PathBuf};

use super::faults::Faults;
use super::section::Section;
use crate::credentials::secret_source::{SecretSource, Trimmed};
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

    /// Resolves a path that stands at this key. An empty one stays empty, and names nothing.
    pub fn path(&self, text: &str, key: &str, faults: &mut Faults) -> PathBuf {
        match text.is_empty() {
            true => PathBuf::new(),
            false => self.folder.join(expand_home(text, key, faults)),
        }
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
    ) -> Option<SecretSource> {
        // As in Prometheus, an empty value beside the other key is unset.
        let node =
            |key, other| section.node(key).filter(|_| section.has(key) || !section.has(other));
        match (node(key, key_file), node(key_file, key)) {
            (Some(_), Some(_)) => {
                section.fault(key_file, format_args!("excludes {key}: give one of them"), faults);
                None
            }
            (Some(_), None) => section.text(key, faults).as_deref().map(Into::into),
            (None, Some(_)) => {
                self.secret_in(&section.text(key_file, faults)?, &section.path(key_file), faults)
            }
            (None, None) => None,
        }
    }

    /// Reads the secret in a file that stands at this key.
    pub fn secret_in(&self, file: &str, key: &str, faults: &mut Faults) -> Option<SecretSource> {
        let path = self.path(file, key, faults);
        let text = self.read(&path, key, faults)?;
        if text.trim().is_empty() {
            faults.add(key, format_args!("'{}' is empty", path.display()));
            return None;
        }
        Some(SecretSource { file: Some((path, Trimmed::Around)), ..text.trim().into() })
    }
}

/// Replaces a leading `~`, as a shell does, or adds a fault. No shell does so in a file, in a
/// service's unit or behind `--flag=`.
pub fn expand_home(text: &str, flag: &str, faults: &mut Faults) -> PathBuf {
    below_home(text, std::env::home_dir()).unwrap_or_else(|why| {
        faults.add(flag, format_args!("'{text}' {why}: write the whole path"));
        text.into()
    })
}

fn below_home(text: &str, home: Option<PathBuf>) -> Result<PathBuf, &'static str> {
    let Some(rest) = text.strip_prefix('~') else { return Ok(text.into()) };
    if !rest.is_empty() && !rest.starts_with('/') {
        return Err("begins with a user's name, and only ~/ is expanded");
    }
    let home = home.filter(|it| it.is_absolute() && it.to_str().is_some());
    let home = home.ok_or("begins with ~, and this user has no home directory")?;
    Ok(home.join(rest.trim_start_matches('/')))
}

/// Reads the password in the file that a flag names, without its line end, or adds a fault.
pub fn read_password(flag: &str, path: &Path, faults: &mut Faults) -> Option<SecretSource> {
    let shown = path.display();
    match read_text(path) {
        Ok(text) if text.trim().is_empty() => faults.add(flag, format_args!("'{shown}' is empty")),
        Ok(text) => {
            return Some(SecretSource {
                file: Some((path.into(), Trimmed::LineEnd)),
                ..text.trim_end_matches(['\r', '\n']).into()
            });
        }
        Err(error) => faults.add(flag, format_args!("'{shown}': {error}")),
    }
    None
}

/// Reads a short text file.
pub fn read_text(path: &Path) -> io::Result<String> {
    let no_text = |_| io::Error::new(io::ErrorKind::InvalidData, "is not UTF-8 text");
    String::from_utf8(named_file::read(path)?).map_err(no_text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leading_tilde_is_the_home_directory_or_a_fault() {
        let of = |text| below_home(text, Some("/home/me".into())).ok();
        let paths = ["/home/me", "/home/me/hold", "/home/me/hold", "./~", "a/~/b"];
        assert_eq!(
            ["~", "~/hold", "~//hold", "./~", "a/~/b"].map(of),
            paths.map(|it| Some(it.into()))
        );
        assert_eq!(of("~ann/hold"), None);
        assert!(
            [None, Some("relative".into())].into_iter().all(|it| below_home("~/a", it).is_err())
        );
    }
}
