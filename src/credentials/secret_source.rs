//! Secrets that may lie in files, and the headers that are made of them.

use std::path::{Path, PathBuf};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;

use crate::base::limits::ADDED_HEADER_BYTES_MAX;
use crate::base::secret::Secret;

/// A secret's last good value, and its file if it has one.
#[derive(Clone, Debug, Eq)]
pub struct SecretSource {
    pub value: Secret,
    pub file: Option<(PathBuf, Trimmed)>,
}

/// The white space that is no part of a secret in a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trimmed {
    /// As in Prometheus.
    Around,
    LineEnd,
}

/// New content in the same file is no change of the configuration.
impl PartialEq for SecretSource {
    fn eq(&self, other: &SecretSource) -> bool {
        self.file == other.file && (self.file.is_some() || self.value == other.value)
    }
}

impl From<&str> for SecretSource {
    fn from(text: &str) -> SecretSource {
        SecretSource { value: Secret(text.into()), file: None }
    }
}

/// Reads a text file. The error names the file.
pub type ReadFile = fn(&Path) -> Result<String, String>;

impl SecretSource {
    pub fn text(&self) -> &str {
        &self.value.0
    }

    /// Reads the file again. On an error the old value stays.
    pub fn renew(&mut self, read: ReadFile) -> Result<(), String> {
        let Some((path, trimmed)) = &self.file else { return Ok(()) };
        let text = read(path)?;
        if text.trim().is_empty() {
            return Err(format!("'{}' is empty", path.display()));
        }
        self.value = Secret(match trimmed {
            Trimmed::Around => text.trim().into(),
            Trimmed::LineEnd => text.trim_end_matches(['\r', '\n']).into(),
        });
        Ok(())
    }
}

/// The parts of one header's value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HeaderSource {
    /// A user and a password.
    Basic([SecretSource; 2]),
    /// A secret behind a fixed text, such as `Bearer `.
    Prefixed(String, [SecretSource; 1]),
}

impl HeaderSource {
    pub fn plain(source: SecretSource) -> HeaderSource {
        HeaderSource::Prefixed(String::new(), [source])
    }

    pub fn value(&self) -> Secret {
        Secret(match self {
            HeaderSource::Basic([user, password]) => format!(
                "Basic {}",
                BASE64_STANDARD.encode(format!("{}:{}", user.text(), password.text()))
            ),
            HeaderSource::Prefixed(prefix, [secret]) => format!("{prefix}{}", secret.text()),
        })
    }

    pub fn files(&self) -> impl Iterator<Item = PathBuf> {
        let parts = match self {
            HeaderSource::Basic(parts) => &parts[..],
            HeaderSource::Prefixed(_, parts) => parts,
        };
        parts.iter().filter_map(|it| Some(it.file.clone()?.0))
    }

    /// Returns the value that the files give now.
    pub fn read(mut self, read: ReadFile) -> Result<Secret, String> {
        let parts = match &mut self {
            HeaderSource::Basic(parts) => &mut parts[..],
            HeaderSource::Prefixed(_, parts) => parts,
        };
        parts.iter_mut().try_for_each(|it| it.renew(read))?;
        let value = self.value();
        match value.0.bytes().all(|it| it.is_ascii_graphic() || b" \t".contains(&it))
            && value.0.len() <= ADDED_HEADER_BYTES_MAX
        {
            true => Ok(value),
            false => Err(format!(
                "'{}' contains characters that are not allowed in a header",
                self.files().last().unwrap_or_default().display()
            )),
        }
    }
}

/// Returns a complete head in which the lines with these names have these values, in their order.
pub fn with_values(head: &[u8], values: &[(String, Secret)]) -> Vec<u8> {
    let (mut out, mut unused) = (Vec::with_capacity(head.len()), Vec::from_iter(values));
    for line in head.split_inclusive(|it| *it == b'\n') {
        let is_named = |(name, _): &&(String, Secret)| {
            line.strip_prefix(name.as_bytes()).is_some_and(|it| it.starts_with(b":"))
        };
        match unused.iter().position(is_named).map(|at| unused.remove(at)) {
            Some((name, value)) => [name, ": ", &value.0, "\r\n"]
                .iter()
                .for_each(|it| out.extend_from_slice(it.as_bytes())),
            None => out.extend_from_slice(line),
        }
    }
    out
}
