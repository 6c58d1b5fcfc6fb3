//! Starts that fail on the files in `--hold-dir`: the third one serves without them.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use highlander::incidents::loss_list::LossCause;
use serde_json::Value;

use crate::process::Program;
use crate::proxy::admin::{admin, get, text, value, with_admin_and};
use crate::proxy::handover::{now_ms, stored};
use crate::proxy::hold_dir::*;
use crate::support::*;

/// A folder in which a process has left held requests of a standby.
struct Scene {
    endpoint: Endpoint,
    folder: Folder,
    /// The time of the first scrape.
    start: i64,
}

impl Scene {
    fn new() -> Scene {
        let (endpoint, folder) = (Endpoint::storage(), Folder::new());
        let start = hold_and_end("epoll", &endpoint, holding(&folder));
        Scene { endpoint, folder, start }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join("hold").join(name)
    }

    fn failed_starts(&self) -> u64 {
        fs::metadata(self.path("failed-starts")).map_or(0, |it| it.len())
    }

    fn command(&self, panic_at: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_highlander"));
        // A core dump would be written to the current folder.
        command.env("HIGHLANDER_PANIC_AT", panic_at).current_dir(self.folder.path());
        command.args(["--hold-dir", "hold", "--cores", "1", "-t", "200ms", "-e", "1s"]);
        command.args(["-r", &format!("http://{}", self.endpoint.address)]);
        command
    }

    /// Starts the program on the folder. Dropping the result kills it with SIGKILL.
    fn run(&self, panic_at: &str, args: &[&str]) -> Program {
        Program::start_by(self.command(panic_at), "", args).0
    }

    /// Runs a program that ends by itself, perhaps before it has logged its address.
    fn exit_code(&self, panic_at: &str) -> Option<i32> {
        let mut command = self.command(panic_at);
        command.args(["-l", "127.0.0.1:0", "--health-expiry-max", "2s"]);
        command.output().expect("it is there").status.code()
    }

    fn panic(&self, at: &str) {
        assert_eq!(self.exit_code(at), None, "it aborts");
    }

    /// Starts a program that stays in the middle of its recovery, because it opens a named pipe.
    fn run_stuck(&self) -> Program {
        let pipe = self.path("losses.json");
        let _ = fs::remove_file(&pipe);
        make_fifo(&pipe);
        let program = self.run("", &[]);
        program.line_with("held requests found");
        program
    }

    fn assert_held_requests_are_sent(&self) {
        let _ = fs::remove_file(self.path("losses.json"));
        let proxy = Proxy::with("epoll", self.endpoint.address, holding(&self.folder));
        assert_standby_takes_over(&proxy, &self.endpoint, self.start);
        assert!(!self.path("set-aside").exists());
    }
}

fn contents(dir: &Path) -> Vec<Vec<u8>> {
    let paths = fs::read_dir(dir).expect("it is there").flatten().map(|it| it.path());
    let files = paths.filter(|it| it.extension().is_some_and(|it| it == "hold"));
    files.map(|it| fs::read(it).expect("it is ours")).collect()
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "only a debug build can plant a panic")]
fn after_two_panics_on_the_files_they_are_kept_aside_and_the_status_lists_the_loss() {
    let scene = Scene::new();
    let files = contents(&scene.path(""));
    (0..2).for_each(|_| scene.panic("inherit"));
    let proxy = with_admin_and(&scene.endpoint, holding(&scene.folder));
    assert_eq!(contents(&scene.path("set-aside")), files);
    assert_eq!(proxy.connect().ask(&of_promoted(scene.start, OF_STANDBY)).status, 204);
    assert_eq!(stored(&scene.endpoint).len() as i64, OF_PROMOTED + 1);

    let status = get(&mut admin(&proxy), "/status");
    let status: Value = serde_json::from_slice(&status.body).expect("it is JSON");
    let (loss, last_held) = (&status["losses"][0], scene.start + (OF_STANDBY - 1) * 1000);
    assert_eq!(loss["cause"], LossCause::Dropped.name());
    assert!(loss["from"].as_i64().is_some_and(|it| it <= scene.start), "{loss}");
    assert!(loss["to"].as_i64().is_some_and(|it| (last_held..now_ms()).contains(&it)), "{loss}");
    assert!(status["wrong"][0].to_string().contains("an unknown number of samples were dropped"));
    let metrics = text(&get(&mut admin(&proxy), "/metrics"));
    assert_eq!(value(&metrics, "highlander_faults{kind=\"samples_lost\"}"), Some(1.0));
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "only a debug build can plant a panic")]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn panics_while_recovered_requests_are_sent_count_too_and_the_log_names_what_is_deleted() {
    let scene = Scene::new();
    fs::create_dir(scene.path("set-aside")).expect("it is ours");
    let earlier = scene.path("set-aside/0000000000ff.hold");
    fs::write(&earlier, "").expect("it is ours");
    (0..2).for_each(|_| scene.panic("replay"));
    let program = scene.run("replay", &[]);
    program
        .line_with("deleting the files that were set aside earlier, to make room for the new ones");
    program.line_with("2 starts have failed on its files");
    program.line_with(": 0 held requests found");
    assert!(!earlier.exists() && scene.failed_starts() == 0);
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "only a debug build can plant a panic")]
fn one_panic_loses_nothing_and_is_forgotten_once_a_process_has_survived() {
    let scene = Scene::new();
    scene.panic("inherit");
    assert_eq!(scene.failed_starts(), 1);
    let _program = scene.run("", &["--health-expiry-max", "2s", "--hold-window", "5s"]);
    assert_each_round_once(&scene.endpoint, scene.start, OF_STANDBY);
    until("the failed start is forgotten", || scene.failed_starts() == 0);
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn a_kill_during_or_after_the_reading_is_no_failed_start() {
    let scene = Scene::new();
    for _ in 0..3 {
        scene.run("", &[]).line_with("cores: 1");
    }
    (0..3).for_each(|_| drop(scene.run_stuck()));
    assert_eq!(scene.failed_starts(), 0);
    scene.assert_held_requests_are_sent();
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn a_start_that_ends_with_an_error_message_is_no_failed_start() {
    let scene = Scene::new();
    let later = scene.path("0000000000ff.hold");
    fs::write(&later, "HLHOLD3\n").expect("it is ours");
    (0..3).for_each(|_| assert_eq!(scene.exit_code(""), Some(1)));
    fs::remove_file(later).expect("it is ours");
    scene.assert_held_requests_are_sent();
}
