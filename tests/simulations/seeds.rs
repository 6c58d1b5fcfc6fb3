//! Runs seeds on all cores, and prints how to run a failed one again.

use std::fmt::Debug;

use crate::rates::Tally;

/// Without `all-tests` a world runs one in so many of its seeds, mostly only the first. Unoptimised, one
/// takes up to ten seconds.
const ONE_IN: u64 = if cfg!(feature = "all-tests") { 1 } else { 2_000 };

/// A simulation, as its environment variables and its command name it.
pub struct Seeds {
    /// The environment variables begin with this.
    pub prefix: &'static str,
    pub module: &'static str,
}

impl Seeds {
    fn variable(&self, name: &str) -> Option<String> {
        std::env::var(format!("{}_{name}", self.prefix)).ok()
    }

    fn number(&self, name: &str) -> Option<u64> {
        Some(self.variable(name)?.parse().expect("a number"))
    }

    /// Returns whether the environment asks for no seeds of its own.
    fn is_default(&self) -> bool {
        ["SEED", "SEEDS", "FROM", "STEP"].iter().all(|name| self.variable(name).is_none())
    }

    /// Returns whether the environment asks for a range of further seeds, as `.ci/long` does.
    pub fn is_unseen(&self) -> bool {
        self.variable("FROM").is_some()
    }

    /// The seeds that the environment asks for, or the first of a world that has `count`.
    fn asked(&self, count: u64) -> Vec<u64> {
        if let Some(seeds) = self.variable("SEED") {
            return seeds
                .split(',')
                .map(|seed| seed.trim().parse().expect("a seed is a number"))
                .collect();
        }
        let (from, step) = (self.number("FROM").unwrap_or(0), self.number("STEP").unwrap_or(1));
        (0..self.number("SEEDS").unwrap_or(count.div_ceil(ONE_IN)))
            .map(|place| from + place * step)
            .collect()
    }

    /// Asserts that no seed fails, and returns the results.
    pub fn assert_all_hold<T: Send>(
        &self,
        count: u64,
        run: impl Fn(u64) -> Result<T, String> + Sync,
    ) -> Vec<T> {
        let (results, failed) = self.run_all(count, run);
        assert!(failed.is_empty(), "{} seeds failed: {failed:?}", failed.len());
        results
    }

    /// Returns the results, and the seeds that have failed.
    fn run_all<T: Send>(
        &self,
        count: u64,
        run: impl Fn(u64) -> Result<T, String> + Sync,
    ) -> (Vec<T>, Vec<u64>) {
        let seeds = self.asked(count);
        let count = seeds.len();
        // A test's thread has its name.
        let test = std::thread::current().name().unwrap_or(self.module).to_owned();
        let results = on_all_cores(&seeds, |&seed| {
            guarded(|| run(seed)).map_err(|what| self.tell(seed, &test, &what))
        });
        let failed: Vec<u64> = results.iter().filter_map(|it| it.as_ref().err().copied()).collect();
        println!("{count} seeds, {} failed", failed.len());
        (results.into_iter().flatten().collect(), failed)
    }

    /// Asserts that no seed fails, and that the world's rates are below their ceilings.
    pub fn assert_world(
        &self,
        world: &str,
        count: u64,
        run: impl Fn(u64) -> Result<Tally, String> + Sync,
    ) {
        let is_listed = self.number("FINDINGS").is_some();
        let listing = |seed| {
            let tally = run(seed)?;
            if is_listed && tally.has_findings() {
                println!("seed {seed}: {tally:?}");
            }
            Ok(tally)
        };
        let (tallies, failed) = self.run_all(count, listing);
        tallies.into_iter().sum::<Tally>().assert_below_ceilings(world, self.is_default(), count);
        assert!(failed.is_empty(), "{} seeds failed: {failed:?}", failed.len());
    }

    /// Asserts that each mutation fails a seed, or raises a rate over the run without one.
    pub fn assert_all_noticed<M: Copy + Debug>(
        &self,
        count: u64,
        (none, all): (M, &[M]),
        run: impl Fn(u64, M) -> Result<Tally, String>,
    ) {
        let usual = Vec::from_iter((0..count).map(|seed| run(seed, none).unwrap_or_default()));
        let mut escaped = Vec::new();
        for mutation in all {
            let (mut found, mut expected) = (Tally::default(), Tally::default());
            let noticed = (0..count).zip(&usual).find_map(|(seed, usual)| {
                match guarded(|| run(seed, *mutation)) {
                    Ok(tally) => {
                        (found, expected) =
                            ([found, tally].into_iter().sum(), [expected, *usual].into_iter().sum())
                    }
                    Err(what) => return Some(format!("seed {seed}: {what}")),
                }
                // Single runs differ by chance.
                found.rise_over(&expected).filter(|_| (seed + 1).is_multiple_of(count / 2))
            });
            match noticed {
                Some(what) => println!("{mutation:?}: {}", what.lines().next().unwrap_or_default()),
                None => escaped.push(*mutation),
            }
        }
        assert!(escaped.is_empty(), "not caught: {escaped:?}");
    }

    /// Prints the violation and the command that runs the seed again.
    fn tell(&self, seed: u64, test: &str, what: &str) -> u64 {
        let prefix = self.prefix;
        println!(
            "SEED={seed}: {what}\n  {prefix}_SEED={seed} cargo test --test simulations {test} -- --include-ignored"
        );
        seed
    }

    pub fn assert_all_caught<M: Copy + Debug, T>(
        &self,
        count: u64,
        all: &[M],
        run: impl Fn(u64, M) -> Result<T, String>,
    ) {
        let seeds = self.number("SEEDS").unwrap_or(count);
        let mut escaped = Vec::new();
        for mutation in all {
            let fails = |seed| guarded(|| run(seed, *mutation)).err().map(|what| (seed, what));
            match (0..seeds).find_map(fails) {
                Some((seed, what)) => println!("{mutation:?}: caught by seed {seed}: {what}"),
                None => escaped.push(*mutation),
            }
        }
        assert!(escaped.is_empty(), "not caught: {escaped:?}");
    }
}

/// Asserts that none of these plans, which have each failed once, fails again.
pub fn assert_pinned<P: Sync, T: Send>(plans: &[P], run: impl Fn(&P) -> Result<T, String> + Sync) {
    for (place, result) in on_all_cores(plans, |it| guarded(|| run(it))).into_iter().enumerate() {
        assert_eq!(result.err(), None, "plan {place}");
    }
}

/// Returns the results in the order of the inputs.
fn on_all_cores<I: Sync, T: Send>(inputs: &[I], run: impl Fn(&I) -> T + Sync) -> Vec<T> {
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        let parts = inputs.chunks(inputs.len().div_ceil(threads).max(1));
        let parts =
            Vec::from_iter(parts.map(|it| scope.spawn(|| Vec::from_iter(it.iter().map(&run)))));
        parts.into_iter().flat_map(|it| it.join().expect("panics are caught")).collect()
    })
}

/// A violated assertion of the production logic is a finding, too.
fn guarded<T>(run: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    std::panic::catch_unwind(std::panic::AssertUnwindSafe(run)).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        Err(format!("a panic: {}", text.unwrap_or_default()))
    })
}
