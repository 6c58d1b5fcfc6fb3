//! Each kind of `ctl` command that the status offers works as pasted, on a node that has a login and
//! is not at the default address. `verify.rs` has the offered `repair`.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use highlander::cli::Cli;
use serde_json::Value;

use crate::proxy::actions::command;
use crate::proxy::admin::get;
use crate::proxy::evidence::{Server, await_silence, play, soon_lost};
use crate::proxy::flow::with_a_blocked_series;
use crate::proxy::handover::now_ms;
use crate::proxy::storage::*;
use crate::support::*;

/// The files of a login. Nobody is asked for it until a test has set its scene.
struct Login(Folder);

impl Login {
    fn new() -> Login {
        let login = Login(Folder::new());
        std::fs::write(login.web(), "basic_auth_users: {}\n").expect("it is ours");
        std::fs::write(login.password(), "secret").expect("it is ours");
        login
    }

    fn web(&self) -> PathBuf {
        self.0.path().join("web.yml")
    }

    fn password(&self) -> String {
        self.0.path().join("password").display().to_string()
    }

    fn set(&self, cli: &mut Cli) {
        cli.admin_web_config = Some(self.web().display().to_string());
    }

    fn status(&self, admin: SocketAddr, more: &[&str]) -> String {
        let args = ["status", "--user", "ann", "--password-file", &self.password()];
        command(&admin.to_string(), &[&args[..], more].concat()).1
    }

    /// Turns the login on, and runs the offered command that has `part`. The JSON has it with
    /// placeholders, and the terminal must have the same without any.
    fn paste(&self, admin: SocketAddr, part: &str) {
        let hash = bcrypt::hash("secret", 4).expect("a hash");
        std::fs::write(self.web(), format!("basic_auth_users:\n  ann: {hash}\n")).expect("ours");
        until("a login is needed", || get(&mut Client::connect(admin), "/status").status == 401);
        let status = |more: &[&str]| self.status(admin, more);
        let mut offered = None;
        until(&format!("`{part}` is offered"), || {
            let json: Value = serde_json::from_str(&status(&["--json"])).expect("it is JSON");
            let all = json["incidents"].as_array().into_iter().flatten();
            offered = all
                .filter_map(|it| it["command"].as_str())
                .find(|it| it.contains(part))
                .map(str::to_owned);
            offered.is_some()
        });
        let line =
            offered.unwrap_or_default().replace("NAME", "ann").replace("FILE", &self.password());
        // Any other command could reach a node that is not this test's.
        assert!(line.contains(&format!(" --admin {admin} ")), "{line}");
        assert!(status(&[]).lines().any(|it| it.trim() == line), "{line}\n{}", status(&[]));
        let output = run_in_shell(&line);
        assert!(output.status.success(), "{line}: {output:?}");
    }
}

pub fn run_in_shell(line: &str) -> Output {
    let folder = Path::new(env!("CARGO_BIN_EXE_highlander")).parent().expect("it has one");
    Command::new("/bin/sh")
        .args(["-c", line])
        .env("PATH", folder)
        .output()
        .expect("there is a shell")
}

fn admin_of(rig: &Rig) -> SocketAddr {
    rig.proxy.running.admin_address().expect("there is one")
}

#[test]
fn a_silent_group_is_retired_although_its_connections_are_open() {
    let (storage, login) = (Storage::start(|_| Verdict::take()), Login::new());
    let rig = Rig::with(&storage, Way::Direct, Folder::new(), "", |cli| {
        soon_lost(cli);
        login.set(cli);
    });
    let mut pair = Server::pair(&rig, now_ms());
    pair.iter_mut().for_each(|it| it.lines = "X-Scope-OrgID: it's $HOME\r\n");
    play(&mut pair, 0..1);
    await_silence(&rig);
    login.paste(admin_of(&rig), "ctl retire");
    until("the incident ends", || {
        let json: Value =
            serde_json::from_str(&login.status(admin_of(&rig), &["--json"])).expect("it is JSON");
        let mut all = json["incidents"].as_array().into_iter().flatten();
        all.find(|it| it["kind"] == "nothing_promoted").is_some_and(|it| !it["end"].is_null())
    });
}

#[test]
fn a_groups_refused_samples_are_skipped() {
    let login = Login::new();
    with_a_blocked_series(
        |cli| login.set(cli),
        |rig| login.paste(admin_of(rig), "ctl skip --group"),
    );
}

/// Queues a request that the storage refuses with this status, and then one that it takes.
fn paste_for_a_queue(status: u16, part: &str) {
    let storage = Storage::start(move |got| match got.has("bad") {
        true => Verdict::refuse(status, "no"),
        false => Verdict::take(),
    });
    let login = Login::new();
    let rig = Rig::with(&storage, Way::Queued, Folder::new(), ", max_backoff: 200ms", |cli| {
        login.set(cli)
    });
    for name in ["bad", "good"] {
        let push = request(name, 1, &format!("X-Scope-OrgID: {name}\r\n"), &scrape(&[name], 1));
        assert_eq!(rig.proxy.connect().ask(&push).status, 204);
    }
    login.paste(admin_of(&rig), part);
}

#[test]
fn the_front_of_a_queue_is_skipped() {
    paste_for_a_queue(500, "ctl skip --endpoint");
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn the_requests_that_a_queue_has_set_aside_are_skipped() {
    paste_for_a_queue(401, "--all");
}

#[test]
fn a_corrected_configuration_is_reloaded() {
    let (storage, login) = (Endpoint::storage(), Login::new());
    let (file, good) =
        (temp_file(""), format!("remote_write: [url: 'http://{}/w']\n", storage.address));
    std::fs::write(&file, &good).expect("it is ours");
    let (config, admin) = (Some(file.display().to_string()), Some("127.0.0.1:0".into()));
    let mut cli = Cli { config, admin, listen: vec!["127.0.0.1:0".into()], ..Cli::default() };
    (cli.cores, cli.driver, cli.log_level) =
        (Some("1".into()), Some("epoll".into()), Some("error".into()));
    cli.instance_id = Some("test".into());
    login.set(&mut cli);
    let read = move || highlander::config::Config::from_cli(&cli);
    let started = highlander::server::start_with(
        read().expect("it is good"),
        Box::new(move |_| read()),
        &Default::default(),
        None,
    );
    let proxy = Proxy::of(started.expect("the port is free"));
    let admin = proxy.running.admin_address().expect("there is one");
    std::fs::write(&file, "no_such_key: 1\n").expect("it is ours");
    assert_eq!(command(&admin.to_string(), &["ctl", "reload"]).0, Some(1));
    std::fs::write(&file, &good).expect("it is ours");
    login.paste(admin, "ctl reload");
}
