//! Gives each target its seeds, and the same damaged copies of them in every run. It needs no libFuzzer.

#[path = "../../tests/simulations/dice.rs"]
#[allow(dead_code, reason = "the simulations use all of it")]
mod dice;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::{fs, panic};

use dice::Dice;
use highlander_fuzz::targets::{ALL, Check};

/// Damaged copies for each target: all targets together take some ten seconds.
const COPIES: usize = 2000;

fn main() -> ExitCode {
    let seeds = Path::new(env!("CARGO_MANIFEST_DIR")).join("seeds");
    let folders = Vec::from_iter(ALL.iter().map(|(name, _)| seeds.join(name)));
    assert_eq!(entries(&seeds), folders, "each target has a folder of seeds, and no other");
    let failed =
        ALL.iter().filter(|(name, check)| !passes(name, *check, &seeds.join(name))).count();
    println!("fuzz: {} passed, {failed} failed", ALL.len() - failed);
    if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn passes(name: &str, check: Check, folder: &Path) -> bool {
    let seeds = Vec::from_iter(entries(folder).iter().map(|it| fs::read(it).expect("a seed")));
    assert!(!seeds.is_empty(), "{name} has no seeds");
    // A target that takes too much memory aborts the process: the last line then names it.
    println!("{name}: {} seeds, {COPIES} damaged copies", seeds.len());
    let mut dice = Dice::new(1);
    let copies = seeds.iter().cycle().take(COPIES).map(|it| damaged(it, &mut dice));
    let mut inputs = seeds.iter().cloned().chain(copies);
    let Some(input) = inputs.find(|it| panic::catch_unwind(|| check(it)).is_err()) else {
        return true;
    };
    let file = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("fuzz-{name}"));
    fs::write(&file, input).expect("a file for the input");
    println!("{name}: FAILED: fuzz/run again {name} {}", file.display());
    false
}

/// Replaces, removes or repeats a few bytes at up to three places.
fn damaged(seed: &[u8], dice: &mut Dice) -> Vec<u8> {
    let mut bytes = seed.to_vec();
    for _ in 0..dice.between(1, 3) {
        let start = dice.between(0, bytes.len() as u64) as usize;
        let part = start..bytes.len().min(start + dice.one_of(&[1, 1, 2, 16]));
        let new = match dice.between(0, 3) {
            0 => Vec::new(),
            1 => bytes[part.clone()].repeat(2),
            _ => Vec::from_iter((0..part.len().max(1)).map(|_| dice.next() as u8)),
        };
        bytes.splice(part, new);
    }
    bytes
}

fn entries(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).expect("a folder");
    let mut paths = Vec::from_iter(entries.map(|it| it.expect("an entry").path()));
    paths.sort();
    paths
}
