//! Runs seeds on all cores, and prints how to run a failed one again.

use std::fmt::Debug;

use crate::rates::Tally;

/// A simulation, as its environment variables and its command name it.
pub struct Seeds {
    /// The environment variables begin with this.
    pub prefix: &'static str,
    pub module: &'static str,
}

impl Seeds {
    fn number(&self, name: &str) -> Option<u64> {
        std::env::var(format!("{}_{name}", self.prefix)).ok()?.parse().ok()
    }

    /// Returns whether the environment asks for no seeds of its own.
    pub fn is_default(&self) -> bool {
        self.asked(1) == [0]
    }

    /// The seeds that the environment asks for, or the first `count`.
    pub fn asked(&self, count: u64) -> Vec<u64> {
        if let Ok(seeds) = std::env::var(format!("{}_SEED", self.prefix)) {
            return seeds
                .split(',')
                .map(|seed| seed.trim().parse().expect("a seed is a number"))
                .collect();
        }
        let (from, step) = (self.number("FROM").unwrap_or(0), self.number("STEP").unwrap_or(1));
        (0..self.number("SEEDS").unwrap_or(count)).map(|place| from + place * step).collect()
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
        let threads = std::thread::available_parallelism().map_or(1, usize::from);
        let results: Vec<Result<T, u64>> = std::thread::scope(|scope| {
            let run_part = |part: usize| {
                let (seeds, run, test) =
                    (seeds.iter().copied().skip(part).step_by(threads), &run, &test);
                let one =
                    move |seed| guarded(|| run(seed)).map_err(|what| self.tell(seed, test, &what));
                scope.spawn(move || seeds.map(one).collect::<Vec<_>>())
            };
            let parts: Vec<_> = (0..threads).map(run_part).collect();
            parts.into_iter().flat_map(|part| part.join().expect("panics are caught")).collect()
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
            "SEED={seed}: {what}\n  {prefix}_SEED={seed} cargo test --test simulations {test}"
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

/// A violated assertion of the production logic is a finding, too.
fn guarded<T>(run: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    std::panic::catch_unwind(std::panic::AssertUnwindSafe(run)).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        Err(format!("a panic: {}", text.unwrap_or_default()))
    })
}
