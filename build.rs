//! Gives the program the commit that it is built from, as `HIGHLANDER_COMMIT`.

use std::env;
use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-env-changed=HIGHLANDER_COMMIT");
    println!("cargo::rerun-if-changed=src");
    // A debug build may name an earlier commit with the same `src`, or each commit would rebuild all tests.
    if env::var("PROFILE").is_ok_and(|it| it == "release")
        && env::var_os("HIGHLANDER_COMMIT").is_none()
        && let Some(log) = git(&["rev-parse", "--git-path", "logs/HEAD"])
        && Path::new(&log).exists()
    {
        println!("cargo::rerun-if-changed={log}");
    }
    let commit =
        env::var("HIGHLANDER_COMMIT").ok().or_else(|| git(&["rev-parse", "--short=8", "HEAD"]));
    println!("cargo::rustc-env=HIGHLANDER_COMMIT={}", commit.as_deref().unwrap_or("unknown"));
}

/// Returns the output of git. `None` in an unpacked archive, which may lie in another repository.
fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").arg("--git-dir=.git").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
