//! Command `highlander demo`: a failover that needs nothing else installed.
//!
//! Three built-in senders push through the real proxy, in this process, to a built-in endpoint. The
//! promoted one cannot reach one target, and is killed and brought back. All figures of the table are counted at the endpoint.

mod clock;
mod endpoint;
mod http_message;
mod result;
mod sender;
pub mod serve;

use std::fmt::Write as _;
use std::io::Write as _;
use std::net::SocketAddr;
use std::process::ExitCode;

use clock::DemoClock;
use endpoint::{DemoEndpoint, EndpointBehavior};
use result::{DemoResult, ScrapePeriod};
use sender::{DISTANT_SERIES, DISTANT_TARGET, DemoSender, SenderPlan, SenderProfile, SenderTally};

use crate::cli::Cli;
use crate::config::Config;
use crate::election::group_state::GroupRegistry;
use crate::server::{self, RunningServer};

/// The demo's three simulated replicas. The one with the highest weight scrapes first in each
/// second, so it also pushes first.
const PROFILES: [SenderProfile; 3] = [
    SenderProfile {
        name: "prometheus-a",
        number: 1,
        weight: 50,
        phase_ms: 0,
        reaches_distant_target: false,
    },
    SenderProfile {
        name: "prometheus-b",
        number: 2,
        weight: 10,
        phase_ms: 400,
        reaches_distant_target: true,
    },
    SenderProfile {
        name: "prometheus-c",
        number: 3,
        weight: 0,
        phase_ms: 700,
        reaches_distant_target: true,
    },
];

/// Number of series that each demo sender scrapes, besides those of the distant target.
const SERIES: usize = 100;
const INTERVAL_MS: i64 = 1000;

// Times of the script, from its start.
//
// Each event lies between two scrapes, and `START_DELAY_MS` keeps the scrapes apart from the ticks of the
// proxy, so the figures hardly differ between runs. Between kill and return there is time for the
// expiry and some scrapes of the successor. After the return there is time for the returned sender's
// promotion, and for some rounds in which a standby fills in the distant target.
const START_DELAY_MS: i64 = 300;
/// When the promoted sender is killed, from the start of the demo.
const KILL_MS: i64 = 3_200;
/// When the killed sender is restarted, from the start of the demo.
const RETURN_MS: i64 = 9_200;
/// When the senders stop scraping, from the start of the demo.
const END_MS: i64 = 25_200;

/// Far below the phase of the first standby, which so starts in time.
const PROMOTION_CHECK_EVERY_MS: usize = 50;

/// Time that the senders get after the last scrape to have their requests acknowledged.
const DRAIN_TIMEOUT_MS: i64 = 2_000;

const _: () = assert!(RETURN_MS - KILL_MS >= 3_000 + 3 * INTERVAL_MS, "expiry, tick, some scrapes");
const _: () =
    assert!(START_DELAY_MS + END_MS + DRAIN_TIMEOUT_MS + 2_000 < 30_000, "with the shutdown");

/// The demo's `--health-expiry`. Shorter than the default of 5 s, so that the demo takes less than
/// half a minute.
const EXPIRY: &str = "3s";

/// Plays the failover and prints the table. Succeeds only if samples were stored, none is missing,
/// none overlaps, and the distant target is not stored as down.
pub fn run() -> ExitCode {
    match play_failover() {
        Ok(result) if is_good(&result) => ExitCode::SUCCESS,
        Ok(_) => ExitCode::FAILURE,
        Err(fault) => {
            eprintln!("highlander demo: {fault}");
            ExitCode::FAILURE
        }
    }
}

/// Returns whether the demo stored samples without gaps, overlaps or a false `up` = 0.
fn is_good(result: &DemoResult) -> bool {
    result.stored_total() > 0
        && result.missing == 0
        && result.overlapping == 0
        && result.distant_down == 0
}

/// Runs the scripted failover, prints the table of results, and returns them.
fn play_failover() -> Result<DemoResult, String> {
    let (endpoint, running, plan) = set_up(EndpointBehavior::Keeps, flags)?;
    let tallies = run_script(&plan, &running.admin_state.groups);
    running.stop();
    let stored = endpoint.stop();

    let (start_ms, end_ms) = (plan.start_ms, plan.start_ms + END_MS);
    let period = ScrapePeriod { start_ms, end_ms, interval_ms: INTERVAL_MS };
    let result = DemoResult::of(&stored, SERIES + DISTANT_SERIES, &period);
    print(&table(&tallies, &result));
    Ok(result)
}

/// Starts the endpoint, and the proxy with the `flags` for it. Returns both, and the senders' plan.
fn set_up(
    behavior: EndpointBehavior,
    flags: impl FnOnce(SocketAddr) -> Cli,
) -> Result<(DemoEndpoint, RunningServer, SenderPlan), String> {
    let clock = DemoClock::start();
    let endpoint =
        DemoEndpoint::start(clock, behavior).map_err(|error| format!("no endpoint: {error}"))?;
    let config = Config::from_cli(&flags(endpoint.address())).map_err(|all| all.join("; "))?;
    let running = server::start(config).map_err(|error| error.to_string())?;
    let proxy = *running.addresses().first().ok_or("the proxy listens nowhere")?;
    let start_ms = clock.now_ms() + START_DELAY_MS;
    let plan = SenderPlan { proxy, clock, start_ms, interval_ms: INTERVAL_MS, series: SERIES };
    Ok((endpoint, running, plan))
}

/// Command line of the proxy: a free port, and a short shutdown.
fn flags(endpoint: SocketAddr) -> Cli {
    Cli {
        listen: vec!["127.0.0.1:0".to_owned()],
        remote: Some(format!("http://{endpoint}")),
        cores: Some("1".to_owned()),
        instance_id: Some("demo".to_owned()),
        health_expiry: Some(EXPIRY.to_owned()),
        shutdown_timeout: Some("2s".to_owned()),
        ..Cli::default()
    }
}

/// Runs the senders through the script and returns their tallies.
fn run_script(plan: &SenderPlan, groups: &GroupRegistry) -> [SenderTally; 3] {
    let at = |after_ms| plan.clock.sleep_until(plan.start_ms + after_ms);
    for SenderProfile { name, weight, .. } in PROFILES {
        announce(&format!("demo: start '{name}', weight {weight}, {SERIES} series each second"));
    }
    let [first, standbys @ ..] = PROFILES;
    announce(&format!(
        "demo: '{}' cannot reach '{DISTANT_TARGET}' and its {DISTANT_SERIES} series, the others can",
        first.name
    ));

    let start = |profile| DemoSender::start_from(profile, *plan, plan.start_ms);
    let a = start(first);
    // On a busy machine a standby could be heard first, which would tell another story.
    let has_promoted = || groups.all().values().any(|group| group.view().promoted.is_some());
    (0..KILL_MS).step_by(PROMOTION_CHECK_EVERY_MS).take_while(|_| !has_promoted()).for_each(at);
    let [b, c] = standbys.map(start);

    at(KILL_MS);
    announce(&format!("demo: kill '{}'", first.name));
    let before = a.kill();
    at(RETURN_MS);
    announce(&format!("demo: bring '{}' back", first.name));
    let a = DemoSender::start(first, *plan);
    at(END_MS);
    announce("demo: stop");
    let deadline_ms = plan.start_ms + END_MS + DRAIN_TIMEOUT_MS;
    let [a, b, c] = [a, b, c].map(|sender| sender.finish(deadline_ms));
    [before.plus(a), b, c]
}

/// Prints a line of the demo in the format of the proxy's log.
fn announce(action: &str) {
    print(&format!("{} {action}\n", jiff::ZonedDateTime::now().strftime("%Y/%m/%d %H:%M:%S")));
}

fn print(text: &str) {
    // A failed write to stdout can't be reported; the exit code still gives the result.
    let _ = std::io::stdout().write_all(text.as_bytes());
}

fn table(tallies: &[SenderTally; 3], result: &DemoResult) -> String {
    let mut text = format!(
        "\n{:<14}{:>8}{:>14}{:>14}{:>9}{:>9}{:>9}\n",
        "sender", "weight", "samples sent", "acknowledged", "failed", "retries", "stored"
    );
    // Writing to a String cannot fail.
    for (SenderProfile { name, number, weight, .. }, tally) in PROFILES.iter().zip(tallies) {
        let SenderTally { sent, acknowledged, failed, retries } = tally;
        let stored = result.stored.get(number).copied().unwrap_or(0);
        let _ = writeln!(
            text,
            "{name:<14}{weight:>8}{sent:>14}{acknowledged:>14}{failed:>9}{retries:>9}{stored:>9}"
        );
    }
    let seconds = result.silence_ms as f64 / 1000.0;
    let _ = write!(
        text,
        "\ncounted at the endpoint, {} series, one sample a second of each expected\n\
        {:<24}{:>8}\n{:<24}{:>8}\n{:<24}{:>8}\n{:<24}{seconds:>8.1} s\n",
        SERIES + DISTANT_SERIES,
        "samples stored",
        result.stored_total(),
        "samples missing",
        result.missing,
        "samples overlapping",
        result.overlapping,
        "samples delayed for",
    );
    let _ = write!(
        text,
        "\nthe target that only the standbys reach\n{:<24}{:>8}\n{:<24}{:>8}\n",
        "samples filled in", result.distant, "rounds with up = 0", result.distant_down,
    );
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_proxy_is_given_flags_it_accepts() {
        let endpoint = SocketAddr::from(([127, 0, 0, 1], 9090));
        assert_eq!(Config::from_cli(&flags(endpoint)).err(), None);
    }

    #[test]
    fn nobody_scrapes_close_to_a_turn_of_the_script() {
        for moment_ms in [KILL_MS, RETURN_MS, END_MS] {
            let since_ms = |it: &SenderProfile| (moment_ms - it.phase_ms).rem_euclid(INTERVAL_MS);
            assert!(PROFILES.iter().all(|it| (100..=900).contains(&since_ms(it))), "{moment_ms}");
        }
    }

    #[test]
    fn the_table_says_who_sent_what_and_what_came_of_it() {
        let tally = SenderTally { sent: 1500, acknowledged: 1400, failed: 0, retries: 2 };
        let stored = [(1, 1400), (2, 600)].into();
        let result = DemoResult {
            stored,
            missing: 400,
            overlapping: 7,
            silence_ms: 5432,
            distant: 250,
            distant_down: 3,
        };
        let text = table(&[tally, tally, SenderTally::default()], &result);
        for line in [
            "prometheus-a        50          1500          1400        0        2     1400",
            "prometheus-c         0             0             0        0        0        0",
            "samples stored              2000",
            "samples missing              400",
            "samples overlapping            7",
            "samples delayed for          5.4 s",
            "samples filled in            250",
            "rounds with up = 0             3",
        ] {
            assert!(text.lines().any(|it| it == line), "{line} is not in\n{text}");
        }
    }

    #[test]
    fn one_sample_that_is_missing_or_overlaps_fails_it() {
        let stored = || [(1, 1400)].into();
        let result = |missing, overlapping| DemoResult {
            stored: stored(),
            missing,
            overlapping,
            ..DemoResult::default()
        };
        assert!(is_good(&result(0, 0)));
        assert!(!is_good(&result(1, 0)) && !is_good(&result(0, 1)));
        assert!(!is_good(&DemoResult { distant_down: 1, ..result(0, 0) }));
        assert!(!is_good(&DemoResult { stored: Default::default(), ..result(0, 0) }));
    }
}
