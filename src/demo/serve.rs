//! Command `highlander demo --serve`: an HA pair and a storage that the user can break, while the
//! status page shows the effect.

use std::io;
use std::process::ExitCode;
use std::thread;

use super::endpoint::{DemoEndpoint, EndpointBehavior};
use super::sender::{DISTANT_TARGET, DemoSender, SenderPlan, SenderProfile};
use super::{PROFILES, announce, flags, print, set_up};
use crate::cli::Cli;

/// The demo's `--hold-window`. Short, so that the user soon sees a standby get 503 in an outage.
const HOLD_WINDOW: &str = "30s";

const HELP: &str = "\
Type one of these, and watch the page:
  kill a | kill b      the replica dies; the other one takes over
  start a | start b    it comes back
  cut a | cut b        it can't reach one target; the other one fills in
  mend a | mend b      it reaches the target again
  throttle             the storage answers 429; samples wait, and so do the replicas
  reject               the storage answers 400; samples are lost
  heal                 the storage takes everything again
  quit
";

/// The interactive demo: two simulated replicas and a storage that typed commands break and mend.
struct Playground {
    endpoint: DemoEndpoint,
    plan: SenderPlan,
    /// Each replica, with its sender while that runs.
    replicas: [(SenderProfile, Option<DemoSender>); 2],
}

/// Runs the interactive demo. `admin` is the status page's address, if the user has named one.
pub fn run(admin: Option<String>) -> ExitCode {
    match serve(admin.unwrap_or_else(|| "127.0.0.1:0".into())) {
        Ok(()) => ExitCode::SUCCESS,
        Err(fault) => {
            eprintln!("highlander demo: {fault}");
            ExitCode::FAILURE
        }
    }
}

fn serve(admin: String) -> Result<(), String> {
    let (admin, hold_window) = (Some(admin), Some(HOLD_WINDOW.into()));
    let with_page = |endpoint| Cli { admin, hold_window, ..flags(endpoint) };
    let (endpoint, running, plan) = set_up(EndpointBehavior::Takes, with_page)?;
    let page = running.admin_address().ok_or("the proxy listens nowhere")?;
    let replicas = [(PROFILES[0], "a"), (PROFILES[1], "b")].map(|(profile, name)| {
        let profile = SenderProfile { name, reaches_distant_target: true, ..profile };
        (profile, Some(DemoSender::start(profile, plan)))
    });
    let mut playground = Playground { endpoint, plan, replicas };
    print(&format!("\nThe page is at http://{page}/\n{HELP}\n"));
    for line in io::stdin().lines().map_while(Result::ok) {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            [] => {}
            ["quit" | "exit"] => {
                playground
                    .replicas
                    .into_iter()
                    .filter_map(|(_, it)| it)
                    .for_each(|it| _ = it.kill());
                running.stop();
                return Ok(());
            }
            ref words => playground.obey(words).map_or_else(|| print(HELP), |done| announce(&done)),
        }
    }
    // Without a terminal, as in a container, the page is still there to look at. A signal ends the process.
    loop {
        thread::park();
    }
}

impl Playground {
    /// Carries out a typed command. Returns what was done, or `None` for an unknown command.
    fn obey(&mut self, words: &[&str]) -> Option<String> {
        let (mood, done) = match words {
            ["throttle"] => (EndpointBehavior::Throttles, "answers 429"),
            ["reject"] => (EndpointBehavior::Rejects, "answers 400"),
            ["heal"] => (EndpointBehavior::Takes, "takes everything"),
            [verb, name] => return self.change_replica(verb, name),
            _ => return None,
        };
        self.endpoint.set_behavior(mood);
        Some(format!("demo: the storage {done}"))
    }

    /// Applies `kill`, `start`, `cut` or `mend` to a replica, and describes its new state.
    fn change_replica(&mut self, verb: &str, name: &str) -> Option<String> {
        let (profile, sender) = self.replicas.iter_mut().find(|(it, _)| it.name == name)?;
        match verb {
            "kill" => sender.take().into_iter().for_each(|it| _ = it.kill()),
            "start" => _ = sender.get_or_insert_with(|| DemoSender::start(*profile, self.plan)),
            "cut" | "mend" => profile.reaches_distant_target = verb == "mend",
            _ => return None,
        }
        sender.iter().for_each(|it| it.set_reaches_distant_target(profile.reaches_distant_target));
        Some(match (sender, profile.reaches_distant_target) {
            (None, _) => format!("demo: '{name}' is dead"),
            (Some(_), true) => format!("demo: '{name}' runs, and reaches all targets"),
            (Some(_), false) => format!("demo: '{name}' runs, and cannot reach '{DISTANT_TARGET}'"),
        })
    }
}
