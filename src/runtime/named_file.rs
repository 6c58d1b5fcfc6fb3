//! Files that a configuration names: certificates, keys, passwords. All of them are text.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use crate::base::limits::NAMED_FILE_BYTES_MAX;
use crate::base::text::decode;

/// Reads a short text file and converts it to UTF-8. A byte-order mark is removed, since it would
/// become part of a password. Content that is not text is returned unchanged. Oversized files and
/// endless devices are refused.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(NAMED_FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > NAMED_FILE_BYTES_MAX {
        return Err(io::Error::other(format!("longer than {}KiB", NAMED_FILE_BYTES_MAX >> 10)));
    }
    let text = match decode(&bytes) {
        Ok(text) if text.as_bytes() != bytes => Some(text.into_owned().into_bytes()),
        Ok(_) | Err(_) => None,
    };
    Ok(text.unwrap_or(bytes))
}
