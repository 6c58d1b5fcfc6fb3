//! The sample log in the README of the original Go program, written by this program, line by line.
//!
//! Decisions and texts are the production ones; only the clock is the test's.

use std::net::SocketAddr;

use highlander::base::time::{Millis, UnixMillis};
use highlander::cli::Cli;
use highlander::config::Config;
use highlander::election::expiry::{PauseHistory, Presence};
use highlander::election::group_state::GroupRegistry;
use highlander::election::group_view::{Event, HeardSource};
use highlander::election::promotion::{Candidate, GroupSnapshot};
use highlander::election::source::{Payload, SourceId, Weight};
use highlander::runtime::log::{Format, Level, format_line};
use highlander::server::opening_lines;

const SAMPLE: &str = "\
2019/08/29 17:03:43 binding address: 0.0.0.0:9091
2019/08/29 17:03:43 remote address: http://localhost:9090
2019/08/29 17:03:43 health tick: 1s
2019/08/29 17:03:43 health expiry: 5s
2019/08/29 17:03:43 instance ID: 1
2019/08/29 17:03:44 new source : '127.0.0.1:48876' (bigger Highlander Weight) (0 -> 50)
2019/08/29 17:03:55 lost source : '127.0.0.1:48876' (no data for 5s)
2019/08/29 17:03:56 new source : '127.0.0.1:48880' (no current promoted source) (0)
";

/// Adds lines to the log at `second` of that minute.
fn write(log: &mut String, second: u32, lines: &[String]) {
    let at = format!("2019-08-29T17:03:{second:02}[+02:00]").parse().expect("it was once");
    for line in lines {
        log.push_str(&format_line(Format::Text, Level::Info, line, &at));
    }
}

#[test]
fn the_originals_sample_log_is_reproduced_line_by_line() {
    let cli = Cli { instance_id: Some("1".into()), ..Cli::default() };
    let config = Config::from_cli(&cli).expect("the original's flags are good");
    let groups = GroupRegistry::new(1, 1);
    let group = groups.group(&Default::default()).expect("there is room");
    let mut log = String::new();
    write(&mut log, 43, &opening_lines(&config, &config.settings.listen));

    let heard = |source: u64, weight: u64, port: u16| HeardSource {
        source: SourceId(source),
        weight: Weight(weight),
        address: SocketAddr::from(([127, 0, 0, 1], port)),
        payload: Payload::Other,
    };
    // Second 44: the first source pushes until second 49, then it is killed.
    let first = heard(1, 50, 48876);
    let change = group.on_event(Event::Heard(first), Millis(0)).expect("no source was promoted");
    write(&mut log, 44, &change.log_lines());
    let presence = Presence { last_heard: Millis(49_900), ..Presence::default() };
    let candidates = [Candidate {
        heard: first,
        presence,
        pauses: PauseHistory::new(Millis(44_000)),
        newest_sample: None,
        lacks_series: false,
        may_lack_series: false,
        is_placed: false,
        awaits_failback: false,
        start: Default::default(),
    }];
    for second in 45..=55 {
        let (now, unix_now) = (Millis(second * 1000), UnixMillis(second as i64 * 1000));
        let (view, candidates) = (**group.view(), &candidates);
        let snapshot =
            GroupSnapshot { view, candidates, wanted: None, is_lead_certain: true, now, unix_now };
        let change = snapshot
            .check_silence(&config.expiry())
            .and_then(|(event, silence)| group.on_event(event, silence));
        write(
            &mut log,
            second as u32,
            &change.map(|change| change.log_lines()).unwrap_or_default(),
        );
    }
    // Second 56: another source pushes, without a weight.
    let change = group.on_event(Event::Heard(heard(2, 0, 48880)), Millis(0));
    write(&mut log, 56, &change.expect("no source was promoted").log_lines());
    assert_eq!(log, SAMPLE);
}
