//! The package and the manifest behave as the bare program does. `chart.rs` compares the chart with the
//! manifest.

use std::collections::BTreeMap;

use highlander::config::settings::SETTINGS;

use crate::dist::kubernetes::{configuration_of, manifests};
use crate::dist::read;
use crate::dist::yaml::documents;

/// Keys that name an address or a file, which each installation has to choose.
const PLACES: [&str; 7] = [
    "remote_write",
    "admin",
    "state",
    "hold_dir",
    "cluster_bind",
    "cluster_connect",
    "cluster_key_file",
];

/// Returns the program's default for each key, empty if it has none.
fn defaults_by_key() -> BTreeMap<String, String> {
    SETTINGS.iter().map(|it| (it.key.to_owned(), it.default.clone().unwrap_or_default())).collect()
}

#[test]
fn package_and_manifest_choose_places_and_change_no_default() {
    let defaults = defaults_by_key();
    let package = documents(&read("dist/highlander.yml")).remove(0);
    for (name, file) in [("package", package), ("manifest", configuration_of(&manifests()))] {
        let keys = file.as_object().expect("keys and their values");
        let settings = Vec::from_iter(keys.iter().filter(|it| !PLACES.contains(&it.0.as_str())));
        assert!(!settings.is_empty(), "the {name} names at least its listener");
        for (key, value) in settings {
            assert_eq!(*value, defaults[key], "{key} of the {name}");
        }
    }
}

#[test]
fn the_defaults_in_the_comments_of_the_package_are_the_programs() {
    let (defaults, file) = (defaults_by_key(), read("dist/highlander.yml"));
    let comments = file.lines().filter_map(|line| line.strip_prefix("# ")?.split_once(": "));
    // A key without a default shows an example.
    let has_default =
        |key: &str| defaults.get(key).is_some_and(|it| !["", "none"].contains(&&**it));
    let shown =
        Vec::from_iter(comments.filter(|(key, _)| has_default(key) && !PLACES.contains(key)));
    assert!(shown.len() > 5, "{shown:?}");
    for (key, value) in shown {
        assert_eq!(value, defaults[key], "{key}");
    }
}
