//! The crates that the program is built from: their licences, their sources, and those that `deny.toml` bans.
//!
//! `cargo deny` reads the same file, and knows the advisories too (`.ci/long dependencies`). Compiling it takes
//! longer than all tests here, so the rules that need no database are checked by hand.

use std::process::Command;

use serde_json::Value;

use crate::dist::read;

/// The words in quotes of a list in `deny.toml`.
fn list<'c>(config: &'c str, begin: &str) -> Vec<&'c str> {
    let (_, list) = config.split_once(begin).expect("deny.toml has the list");
    let (list, _) = list.split_once("\n]").expect("a list has an end");
    let lines = list.lines().filter(|line| !line.trim_start().starts_with('#'));
    lines.filter_map(|line| line.split('"').nth(1)).collect()
}

/// True if a licence expression (SPDX) can be met with these licences.
fn is_met(expression: &str, allowed: &[&str]) -> bool {
    let spaced = expression.replace('(', " ( ").replace(')', " ) ").replace('/', " OR ");
    let mut words = spaced.split_whitespace().peekable();
    let is_met = any(&mut words, allowed);
    is_met && words.next().is_none()
}

type Words<'w> = std::iter::Peekable<std::str::SplitWhitespace<'w>>;

fn any(words: &mut Words<'_>, allowed: &[&str]) -> bool {
    let mut is_met = all(words, allowed);
    while words.next_if_eq(&"OR").is_some() {
        is_met |= all(words, allowed);
    }
    is_met
}

fn all(words: &mut Words<'_>, allowed: &[&str]) -> bool {
    let mut is_met = one(words, allowed);
    while words.next_if_eq(&"AND").is_some() {
        is_met &= one(words, allowed);
    }
    is_met
}

fn one(words: &mut Words<'_>, allowed: &[&str]) -> bool {
    match words.next() {
        Some("(") => {
            let is_met = any(words, allowed);
            words.next() == Some(")") && is_met
        }
        Some(licence) => {
            // An exception only permits more.
            if words.next_if_eq(&"WITH").is_some() {
                words.next();
            }
            allowed.contains(&licence)
        }
        None => false,
    }
}

fn cargo(args: &[&str]) -> String {
    let mut command = Command::new(env!("CARGO"));
    command.args(args).arg("--locked").current_dir(env!("CARGO_MANIFEST_DIR"));
    let output = command.output().expect("cargo runs this test");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("a text")
}

#[test]
fn licences_are_read_as_they_are_written() {
    let allowed = ["MIT", "ISC"];
    for (expression, expected) in [
        ("MIT", true),
        ("GPL-3.0", false),
        ("GPL-3.0 OR MIT", true),
        ("GPL-3.0/MIT", true),
        ("GPL-3.0 AND MIT", false),
        ("(GPL-3.0 OR MIT) AND ISC", true),
        ("MIT AND (ISC OR GPL-3.0) AND Zlib", false),
        ("ISC WITH LLVM-exception", true),
        ("MIT ISC", false),
        ("", false),
    ] {
        assert_eq!(is_met(expression, &allowed), expected, "{expression}");
    }
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "downloads the crates of perf and fuzz")]
fn each_crate_has_a_licence_and_a_source_that_are_allowed_and_none_is_banned() {
    let config = read("deny.toml");
    let (allowed, banned) = (list(&config, "\nallow = ["), list(&config, "\ndeny = ["));
    assert!(allowed.len() > 3 && banned.len() > 3, "{allowed:?}, {banned:?}");
    let target = "x86_64-unknown-linux-gnu";
    let metadata = cargo(&["metadata", "--format-version=1", "--filter-platform", target]);
    let metadata: Value = serde_json::from_str(&metadata).expect("cargo writes JSON");
    // The metadata has the crates of `perf` and `fuzz` too.
    let tree = cargo(&["tree", "--prefix=none", "--target", target]);
    let is_in_tree = |package: &&Value| {
        let [name, version] = ["name", "version"].map(|it| package[it].as_str().expect("a text"));
        tree.lines().any(|line| line.starts_with(&format!("{name} v{version}")))
    };
    let packages = metadata["packages"].as_array().expect("cargo lists packages");
    let packages = Vec::from_iter(packages.iter().filter(is_in_tree));
    assert!(packages.len() > 100, "only {} packages were read", packages.len());
    let mut wrong = Vec::new();
    for package in packages {
        let name = package["name"].as_str().expect("a package has a name");
        let licence = package["license"].as_str().unwrap_or_default();
        let is_own = package["source"].is_null();
        let source = package["source"].as_str().unwrap_or_default();
        if !is_met(licence, &allowed) {
            wrong.push(format!("{name}: the licence '{licence}'"));
        }
        let is_of_crates_io =
            source.starts_with("registry+") && source.ends_with("/crates.io-index");
        if !is_own && !is_of_crates_io {
            wrong.push(format!("{name}: the source '{source}'"));
        }
        if banned.contains(&name) {
            wrong.push(format!("{name} is banned"));
        }
        let requirements = package["dependencies"].as_array().into_iter().flatten();
        let is_wild = |it: &&Value| is_own && it["req"] == "*";
        wrong.extend(
            requirements.filter(is_wild).map(|it| format!("{name}: {} = \"*\"", it["name"])),
        );
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}
