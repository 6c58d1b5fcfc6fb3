//! Checks the folders and files that the program will write, without creating anything.

use std::path::{Component, Path, PathBuf};

use super::endpoint::EndpointSetting;
use super::faults::Faults;
use super::queue::Delivery;
use super::values::{Parsed, is_none};
use crate::election::io::state_file::StateFile;

/// `--hold-dir`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HoldDirSetting {
    /// The program chooses a directory, if it has use for one.
    Own,
    None,
    At(PathBuf),
}

impl HoldDirSetting {
    /// The words for the default.
    pub const OWN: &str = "its own";

    pub fn parse(text: &str) -> Parsed<HoldDirSetting> {
        match text {
            "" => Err("names no folder".to_owned()),
            HoldDirSetting::OWN => Ok(HoldDirSetting::Own),
            _ if is_none(text) => Ok(HoldDirSetting::None),
            _ => Ok(HoldDirSetting::At(text.into())),
        }
    }
}

/// Refuses folders of queues that can't be created, or that are the same folder in two spellings.
pub fn refuse_folders(endpoints: &[EndpointSetting], faults: &mut Faults) {
    let mut before: Vec<(PathBuf, &Path)> = Vec::new();
    for (index, endpoint) in endpoints.iter().enumerate() {
        let Delivery::Queued(queue) = &endpoint.delivery else { continue };
        let (dir, path) = (queue.dir.as_path(), format!("remote_write[{index}].queue.dir"));
        if let Err(why) = judge_folder(dir) {
            faults.add(&path, why);
        }
        let real = real(dir);
        // An identical spelling has already been reported.
        if before.iter().any(|(other, written)| *other == real && *written != dir) {
            let what = format!("'{}' is the folder of another queue too", dir.display());
            faults.add(&path, what);
        }
        before.push((real, dir));
    }
}

/// Checks that `--hold-dir` can be a folder, and is not also the folder of a queue.
pub fn judge_hold_dir(dir: &Path, endpoints: &[EndpointSetting]) -> Result<(), String> {
    let has_it = |it: &EndpointSetting| matches!(&it.delivery, Delivery::Queued(queue) if real(&queue.dir) == real(dir));
    if endpoints.iter().any(has_it) {
        return Err(format!("'{}' is the folder of a queue too", dir.display()));
    }
    judge_folder(dir)
}

/// Checks that no file is in the way of a folder. A missing folder is fine: it is created at
/// startup.
fn judge_folder(dir: &Path) -> Result<(), String> {
    let file = dir.ancestors().find(|part| part.exists()).filter(|part| !part.is_dir());
    file.map_or(Ok(()), |file| Err(format!("'{}' is no folder", file.display())))
}

/// Resolves links and `..`; missing parts are taken as they are.
fn real(path: &Path) -> PathBuf {
    let whole = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let mut found = PathBuf::new();
    for part in whole.components() {
        if part == Component::ParentDir {
            found.pop();
            continue;
        }
        found.push(part);
        found = found.canonicalize().unwrap_or(found);
    }
    found
}

/// Checks that `--state` names a readable state file, or a new one in an existing folder.
pub fn state_file(text: &str) -> Parsed<PathBuf> {
    let path = Path::new(text);
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
    let shown = path.display();
    match path.metadata() {
        _ if path.as_os_str().is_empty() => Err("names no file".to_owned()),
        _ if folder.is_some_and(|folder| !folder.is_dir()) => {
            let folder = folder.unwrap_or(path).display();
            Err(format!("'{folder}': there is no such folder"))
        }
        Ok(found) if found.is_dir() => Err(format!("'{shown}' is a folder")),
        // Reading a device may never end.
        Ok(found) if !found.is_file() => Err(format!("'{shown}' is no file")),
        Ok(_) => StateFile::open(path)
            .map(|_| path.into())
            .map_err(|error| format!("'{shown}': {error}")),
        Err(_) => Ok(path.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_is_the_same_however_it_is_written() {
        let folder = tempfile::tempdir().expect("a new folder");
        let base = folder.path();
        std::fs::create_dir_all(base.join("a/b")).expect("a new folder");
        std::os::unix::fs::symlink(base.join("a/b"), base.join("link")).expect("a new link");
        let wanted = real(&base.join("a/b/q"));
        for same in ["a/b/./q", "a/new/../b/q", "link/q", "link/../b/q", "a//b/q/"] {
            assert_eq!(real(&base.join(same)), wanted, "{same}");
        }
        for other in ["a/q", "link/../q", "b/q"] {
            assert_ne!(real(&base.join(other)), wanted, "{other}");
        }
    }
}
