//! The demo, run as a user runs it. Its endpoint counts the samples; the test only reads its
//! figures.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::guard::Guard;
use crate::support::{Client, until};

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs setpriv")]
fn the_served_demo_shows_on_its_page_what_its_commands_break() {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", env!("CARGO_BIN_EXE_highlander"), "demo", "--serve"]);
    let mut demo = Guard::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()));
    let mut lines = BufReader::new(demo.stdout.take().expect("it is piped")).lines();
    let page = lines.find_map(|it| {
        it.ok()?.strip_prefix("The page is at http://")?.trim_end_matches('/').parse().ok()
    });
    let (page, mut input) =
        (page.expect("it names its page"), demo.stdin.take().expect("it is piped"));
    for (typed, shown) in [
        ("", "its interval is 1s"),
        ("cut a", "'b' has 1 target that 'a' lacks: demo / distant-target"),
        ("kill a", "\"promoted\": \"b\""),
        ("throttle", "ingestion rate limit"),
        ("reject", "samples are being lost"),
    ] {
        writeln!(input, "{typed}").expect("it reads");
        let path = if typed.is_empty() { "/api/v1/explain?series=up" } else { "/status" };
        until(shown, || {
            std::thread::sleep(Duration::from_millis(100));
            let answer = Client::connect(page)
                .ask(format!("GET {path} HTTP/1.1\r\nHost: a\r\n\r\n").as_bytes());
            String::from_utf8_lossy(&answer.body).contains(shown)
        });
    }
    writeln!(input, "quit").expect("it reads");
    assert!(demo.wait().expect("it ends").success());
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn the_demo_shows_a_failover_without_a_sample_lost_or_doubled() {
    let output = Command::new(env!("CARGO_BIN_EXE_highlander")).arg("demo").output();
    let output = output.expect("the binary was built");
    let stdout = String::from_utf8_lossy(&output.stdout);
    let log = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(0), "{stdout}{log}");
    for line in
        ["(0 -> 50)", "lost source : '", "(0 -> 10)", "(10 -> 50)", "hand-over : ", "lost=0 "]
    {
        assert!(log.contains(line), "{line} in {log}");
    }
    let figure = |name: &str| -> u64 {
        let line = stdout.lines().find_map(|line| line.strip_prefix(&format!("samples {name} ")));
        let number = line.map(str::trim);
        number
            .and_then(|number| number.parse().ok())
            .unwrap_or_else(|| panic!("{name} in {stdout}"))
    };
    assert_eq!(figure("overlapping"), 0);
    assert_eq!(figure("missing"), 0, "{stdout}");
    // 110 series for 25 s, 10 of which only the standbys have.
    assert!((2700..2900).contains(&figure("stored")), "{stdout}");
    assert!((240..=260).contains(&figure("filled in")), "{stdout}");
    let down = stdout.lines().find_map(|line| line.strip_prefix("rounds with up = 0"));
    assert_eq!(down.map(str::trim), Some("0"), "{stdout}");
}
