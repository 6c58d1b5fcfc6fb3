//! One bad night, in which verdict, page, metrics and log have to tell the same story.

use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use highlander::admin::document::Status;
use highlander::wire::remote_write::protocol::Protocol;

use super::driver::Browser;
use crate::process::Program;
use crate::program::fresh_dir;
use crate::proxy::admin::{get, text, value};
use crate::proxy::handover::{now_ms, write};
use crate::support::*;

const OUTAGE: Duration = Duration::from_secs(120);
/// The slowest stage is the red verdict, a minute into the outage.
const STAGE_MAX: Duration = Duration::from_secs(90);
/// The verdict is green so soon after the senders have caught up.
const RECOVERY_MAX: Duration = Duration::from_secs(15);

/// Scrapes each second and retries, as a Prometheus does. Its backlog ends with it.
struct Replica {
    // Relaxed, here and below: lone values.
    stop: Arc<AtomicBool>,
    is_behind: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl Replica {
    fn start(address: SocketAddr, name: &'static str, weight: u64) -> Replica {
        let [stop, is_behind] = [(); 2].map(|()| Arc::new(AtomicBool::new(false)));
        let (stopped, behind) = (stop.clone(), is_behind.clone());
        let thread = thread::spawn(move || {
            let (mut client, mut at) = (Client::connect(address), now_ms() / 1000 * 1000);
            while !stopped.load(Ordering::Relaxed) {
                let is_taken =
                    client.ask(&write(name, weight, Protocol::V1, at, 1.0)).status == 204;
                behind.store(!is_taken || now_ms() - at > 2000, Ordering::Relaxed);
                at += if is_taken { 1000 } else { 0 };
                let pause = if is_taken { at - now_ms() } else { 500 };
                thread::sleep(Duration::from_millis(pause.try_into().unwrap_or(0)));
            }
        });
        Replica { stop, is_behind, thread }
    }

    fn kill(self) {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().expect("it has always got an answer");
    }
}

struct Operator {
    program: Program,
    admin: SocketAddr,
    browser: Browser,
}

impl Operator {
    fn status(&self) -> Status {
        let answer = get(&mut Client::connect(self.admin), "/status");
        serde_json::from_slice(&answer.body).expect("it is a status")
    }

    /// Waits for a verdict, and asserts that page and metrics show it, with these parts down.
    fn sees(&self, (severity, verdict): (&str, &str), down: &[&str], patience: Duration) {
        let deadline = Instant::now() + patience;
        let status = loop {
            let status = self.status();
            let shown = status.verdict.clone();
            if shown.severity.name() == severity && shown.text.starts_with(verdict) {
                break status;
            }
            assert!(
                Instant::now() < deadline,
                "'{verdict}' is not {shown:?}: {:#?}",
                status.incidents
            );
            thread::sleep(Duration::from_millis(200));
        };
        let parts = status.health.replicas.iter().chain(&status.health.storages);
        let troubled = parts.filter(|it| !["up", "unknown"].contains(&&*it.state));
        assert_eq!(Vec::from_iter(troubled.map(|it| &*it.name)), down);

        let metrics = text(&get(&mut Client::connect(self.admin), "/metrics"));
        let level = ["well", "wrong", "missing"].iter().position(|it| *it == severity);
        assert_eq!(value(&metrics, "highlander_verdict"), level.map(|it| it as f64));
        for (kind, name) in [("lost_standby", "b"), ("endpoint", "main")] {
            let count = value(&metrics, &format!("highlander_faults{{kind=\"{kind}\"}}"));
            assert_eq!(count, Some(f64::from(u8::from(down.contains(&name)))), "{kind}");
        }

        let headline = "document.querySelector('#headline').textContent.toLowerCase()";
        self.browser.until(&format!("{headline}.startsWith({verdict:?})"));
        // The tab says the same, and counts nothing by itself: one cause may have several incidents.
        let tab = match severity {
            "well" => "'highlander'".to_owned(),
            _ => format!("`${{{headline}}} · highlander`"),
        };
        self.browser.until(&format!("document.title.toLowerCase() === {tab}"));
        let coloured = "document.querySelectorAll('.component .chip:is(.bad, .warn)').length";
        self.browser.until(&format!("{coloured} === {}", down.len()));
    }
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs Chromium, and waits long")]
fn verdict_page_metrics_and_log_agree_at_each_stage_of_an_incident() {
    let is_down = Arc::new(AtomicBool::new(false));
    let down = is_down.clone();
    let storage = Endpoint::start(move |_| match down.load(Ordering::Relaxed) {
        true => b"HTTP/1.1 503 No\r\nContent-Length: 0\r\n\r\n".to_vec(),
        false => b"HTTP/1.1 204 No Content\r\n\r\n".to_vec(),
    });
    let (listen, admin, dir) = (unused_address(), unused_address(), fresh_dir("browser-incident"));
    let config = format!("remote_write: [{{name: main, url: 'http://{}'}}]", storage.address);
    std::fs::write(dir.join("h.yml"), config).expect("a new file");
    let flags = format!("--config h.yml -l {listen} --admin {admin} --cores 1 --hold-dir none");
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_highlander"));
    let program = Program::run(command.current_dir(&dir).args(flags.split(' ')));
    until("it listens", || TcpStream::connect(admin).is_ok());
    until("it is ready", || get(&mut Client::connect(admin), "/-/ready").status == 200);
    let operator = Operator { program, admin, browser: Browser::start(&dir) };
    let reads = |part: &str| operator.program.line_with(part);
    operator.browser.open(&format!("http://{admin}/"));
    operator.sees(("well", "waiting for the first sender"), &[], STAGE_MAX);

    let (a, b) = (Replica::start(listen, "a", 5), Replica::start(listen, "b", 1));
    operator.sees(("well", "all is well"), &[], STAGE_MAX);
    // Until then a pause of its own may look like its end.
    thread::sleep(Duration::from_secs(10));
    b.kill();
    operator.sees(("wrong", "replica 'b' is down"), &["b"], STAGE_MAX);
    reads("incident: replica 'b' has sent nothing since");
    reads("incident worsens: replica 'b'");

    is_down.store(true, Ordering::Relaxed);
    let outage = Instant::now();
    operator.sees(("wrong", "storage 'main' is failing"), &["b", "main"], STAGE_MAX);
    reads("incident: storage 'main' answers 503");
    operator.sees(("missing", "storage 'main' is failing"), &["b", "main"], STAGE_MAX);
    reads("incident worsens: storage 'main'");

    a.kill();
    let a = Replica::start(listen, "a", 5);
    thread::sleep(OUTAGE.saturating_sub(outage.elapsed()));
    operator.sees(("missing", "storage 'main' is failing"), &["b", "main"], Duration::ZERO);

    is_down.store(false, Ordering::Relaxed);
    until("the backlog is sent", || !a.is_behind.load(Ordering::Relaxed));
    operator.sees(("wrong", "replica 'b' is down"), &["b"], RECOVERY_MAX);
    reads("resolved: storage 'main' was failing for");
    let b = Replica::start(listen, "b", 1);
    // The restart in the outage may have cost scrapes.
    let is_whole = operator.status().losses.is_empty();
    let verdict = if is_whole { "all is well" } else { "data is flowing again" };
    operator.sees(("well", verdict), &[], RECOVERY_MAX);
    reads("resolved: replica 'b' was down for");
    for past in ["Storage 'main' was failing", "Replica 'b' was down"] {
        operator.browser.until_text(past);
    }
    operator.browser.assert_no_errors();
    [a, b].into_iter().for_each(Replica::kill);
}
