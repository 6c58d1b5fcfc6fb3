//! Good and bad configuration files, checked by the program itself.
//!
//! `tests/config/good/*.yml` are good. `tests/config/bad/NAME.yml` is refused with exactly the text
//! of `NAME.txt` beside it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use rustix::process::Signal;

use crate::authority::Authority;
use crate::process::Program;
use crate::support::{Client, Endpoint};

fn folder(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/config").join(name)
}

/// Names of all configurations in a folder.
fn names(folder: &Path) -> Vec<String> {
    let entries = fs::read_dir(folder).expect("the folder is there").flatten();
    let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
    let mut names: Vec<String> = names.filter(|name| name.ends_with(".yml")).collect();
    names.sort();
    names
}

fn run(folder: &Path, args: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_highlander"));
    // An `https://` endpoint needs a trusted certificate, and this system may have none.
    let authority = Authority::new();
    trusting(&mut command, &authority)
        .current_dir(folder)
        .args(args)
        .output()
        .expect("it was built")
}

fn trusting<'c>(command: &'c mut Command, authority: &Authority) -> &'c mut Command {
    let file = authority.ca_file().expect("it has a file");
    command.env("SSL_CERT_FILE", file).env_remove("SSL_CERT_DIR")
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn every_good_file_is_good() {
    let folder = folder("good");
    let names = names(&folder);
    for name in &names {
        let output = run(&folder, &["check", name]);
        assert_eq!(output.status.code(), Some(0), "{name}: {}", stderr(&output));
        let has_storage = !String::from_utf8_lossy(&output.stdout).contains("localhost:9090");
        let warning = if has_storage { "delays the others" } else { "no storage is configured" };
        let warnings = stderr(&output);
        assert!(warnings.lines().all(|it| it.contains(warning)), "{name}: {warnings}");
        assert!(has_storage || !warnings.is_empty(), "{name}");
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(stdout.starts_with(&format!("{name} is good")), "{stdout}");
    }
    assert!(names.len() >= 5, "only {} files were read", names.len());
}

#[test]
fn every_bad_file_has_all_its_faults_reported_with_their_lines() {
    let folder = folder("bad");
    let names = names(&folder);
    let mut wrong = Vec::new();
    for name in &names {
        let expected = fs::read_to_string(folder.join(name.replace(".yml", ".txt")));
        let output = run(&folder, &["check", name]);
        assert_eq!(output.status.code(), Some(2), "{name}: {}", stderr(&output));
        assert!(output.stdout.is_empty(), "{name}");
        if expected.as_deref().unwrap_or("no .txt beside it") != stderr(&output) {
            wrong.push(format!("== {name}\n{}", stderr(&output)));
        }
        assert!(!stderr(&output).contains("geheim"), "{name} tells a secret");
    }
    assert!(wrong.is_empty(), "not as expected:\n{}", wrong.join("\n"));
    assert!(names.len() >= 20, "only {} files were read", names.len());
}

#[test]
fn endpoints_that_delay_each_other_and_rules_for_a_replica_label_get_a_warning() {
    let folder = crate::support::Folder::new();
    let text = "hold_dir: none\nreplica_labels: [r]\nremote_write:\n- url: http://a/w\n- url: http://b/w\n  \
        write_relabel_configs:\n  - {source_labels: [r], regex: one, action: drop}\n  \
        - {regex: r, action: labeldrop}\n  - {target_label: r, replacement: x}\n  \
        - {source_labels: [r], regex: x, action: keep}\n";
    fs::write(folder.path().join("h.yml"), text).expect("a new file");
    let output = run(folder.path(), &["check", "h.yml"]);
    let (warned, parts) =
        (stderr(&output), ["delivery: queued", "configs[0] never", "configs[1] never"]);
    assert!(output.status.success() && warned.lines().count() == parts.len(), "{warned}");
    assert!(warned.lines().zip(parts).all(|(line, part)| line.contains(part)), "{warned}");
}

#[test]
fn a_stanza_moves_as_it_is_with_a_line_for_the_senders_keys_and_one_for_a_variable() {
    let folder = crate::support::Folder::new();
    let stanza = "remote_write:\n- url: http://a/w\n  bearer_token: geheim-${TOKEN}\n  send_exemplars: false\n  \
                  queue_config: {max_shards: 9}\n  metadata_config: {send: false}\n  headers: {A: '$5 {b}'}\n";
    fs::write(folder.path().join("h.yml"), stanza).expect("a new file");
    let output = run(folder.path(), &["check", "h.yml"]);
    let warned = stderr(&output);
    let lines: Vec<&str> = warned.lines().collect();
    assert!(output.status.success() && lines.len() == 2 && !warned.contains("geheim"), "{warned}");
    assert!(lines[0].starts_with("h.yml:3: a value looks like a variable"), "{warned}");
    assert!(lines[1].starts_with(
        "h.yml:4: remote_write[0].send_exemplars, queue_config, metadata_config: no effect"
    ));
    let endpoints =
        crate::config_file::parse(stanza.as_bytes(), |_| Ok(String::new())).expect("it is good");
    assert_eq!(
        endpoints[0].authorization.as_ref().map(|it| it.value().0).as_deref(),
        Some("Bearer geheim-${TOKEN}")
    );
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "is slow unoptimised")]
fn cut_or_changed_anywhere_a_file_is_read_or_refused_in_single_lines() {
    // Each `https://` endpoint loads the trusted certificates, and the system's would take minutes in all. Only
    // another process can have other variables.
    const WITHIN: &str = "HIGHLANDER_CHECK_WITHIN";
    if std::env::var_os(WITHIN).is_none() {
        let authority = Authority::new();
        let mut again = Command::new(std::env::current_exe().expect("it runs"));
        again.args(["--include-ignored", "check::cut_or_changed_anywhere"]).env(WITHIN, "1");
        let output = trusting(&mut again, &authority).output().expect("it runs");
        let printed = String::from_utf8_lossy(&output.stdout);
        return assert!(output.status.success() && printed.contains(" 1 passed"), "{printed}");
    }
    let mut count = 0;
    let mut parse = |bytes: &[u8]| {
        count += 1;
        if let Err(faults) = crate::config_file::parse(bytes, |_| Ok("geheim".to_owned())) {
            assert!(!faults.is_empty());
            for fault in faults {
                assert!(fault.starts_with("highlander.yml:") && !fault.contains('\n'), "{fault}");
            }
        }
    };
    for folder in [folder("good"), folder("bad")] {
        for name in names(&folder) {
            let bytes = fs::read(folder.join(name)).expect("it is there");
            for at in 0..bytes.len() {
                parse(&bytes[..at]);
                for sign in b"\t\n :-[]{}*&!'\"|#,?\xff" {
                    let mut changed = bytes.clone();
                    changed[at] = *sign;
                    parse(&changed);
                }
            }
        }
    }
    assert!(count > 50_000, "only {count} were read");
}

/// Creates an empty folder for the files of a test.
fn scratch(name: &str) -> PathBuf {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    fs::create_dir_all(&folder).expect("a new folder");
    folder
}

#[test]
fn a_file_that_is_not_there_or_without_an_end_is_a_fault() {
    let folder = scratch("check-none");
    let output = run(&folder, &["check", "none.yml"]);
    assert_eq!(output.status.code(), Some(2));
    assert_eq!(stderr(&output), "none.yml: No such file or directory (os error 2)\n");
    let output = run(&folder, &["check", "/dev/zero"]);
    assert_eq!(output.status.code(), Some(2));
    assert_eq!(stderr(&output), "/dev/zero: is longer than 1024KiB\n");
    let output = run(&folder, &["check", "."]);
    assert_eq!(output.status.code(), Some(2));
    assert_eq!(stderr(&output), ".: Is a directory (os error 21)\n");
}

#[test]
fn an_output_that_takes_nothing_is_no_success_and_no_panic() {
    let folder = scratch("check-full");
    fs::write(folder.join("a.yml"), "health_tick: 1s\n").expect("a new file");
    fs::write(folder.join("b.yml"), "health_tick: soon\n").expect("a new file");
    let full = || fs::OpenOptions::new().write(true).open("/dev/full").expect("Linux has it");
    for (args, code) in [(&["--help"][..], 1), (&["check", "a.yml"], 1), (&["check", "b.yml"], 2)] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_highlander"));
        command.current_dir(&folder).args(args).stdout(full()).stderr(full());
        assert_eq!(command.status().expect("it was built").code(), Some(code), "{args:?}");
    }
}

#[test]
fn flags_win_and_a_start_reports_the_same_faults() {
    let folder = scratch("check-flags");
    fs::write(folder.join("a.yml"), "health_tick: soon\nlisten: nowhere\n").expect("a new file");
    let output = run(&folder, &["--config", "a.yml"]);
    assert_eq!(output.status.code(), Some(2));
    let text = stderr(&output);
    assert!(text.contains("highlander: a.yml:1: health_tick: 'soon' is not a"), "{text}");
    assert!(text.contains("highlander: a.yml:2: listen: 'nowhere': "), "{text}");
    let output = run(&folder, &["-t", "2s", "-l", "127.0.0.1:0", "check", "a.yml"]);
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    let output = run(&folder, &["-t", "late", "-l", "127.0.0.1:0", "check", "a.yml"]);
    let text = stderr(&output);
    assert!(text.starts_with("--health-tick 'late' is not a duration"), "{text}");
    let written = "remote_write: [{url: 'http://a', name: file}]\n";
    fs::write(folder.join("b.yml"), written).expect("a new file");
    let output = run(&folder, &["-r", "http://b:1", "check", "b.yml"]);
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    assert_eq!(stderr(&output), "--remote overrules remote_write of the file\n");
    assert_eq!(output.stdout, b"b.yml is good: it writes to http://b:1\n");
}

#[test]
fn an_endpoint_of_the_file_gets_what_the_file_says() {
    let folder = scratch("check-serve");
    let storage = Endpoint::storage();
    let at = storage.address;
    fs::write(folder.join("token"), " geheim\n").expect("a new file");
    let text = format!(
        "listen: 127.0.0.1:0\ncores: 1\nremote_write:\n  - url: http://{at}/api/v1/push?k=v\n    \
         headers: {{X-Scope-OrgID: ours, X-Key: geheim}}\n    \
         authorization: {{type: Token, credentials_file: token}}\n"
    );
    fs::write(folder.join("a.yml"), text).expect("a new file");
    let mut command = Command::new(env!("CARGO_BIN_EXE_highlander"));
    command.current_dir(&folder).args(["--config", "a.yml", "--log-level", "debug"]);
    let program = Program::run(&mut command);
    let first = program.line_with("binding address: ");
    let address = first.rsplit(' ').next().and_then(|it| it.parse().ok()).expect("an address");
    let answer = Client::connect(address).ask(
        b"POST /api/v1/write?highlander_weight=1&a HTTP/1.1\r\nHost: a\r\n\
          x-scope-orgid: theirs\r\nAuthorization: Basic eA==\r\nContent-Length: 3\r\n\r\nabc",
    );
    let got = storage.got().remove(0);
    assert_eq!((answer.status, &got.body[..]), (204, &b"abc"[..]));
    program.signal(Signal::KILL);
    let (head, message) = (got.head, first + &String::from_iter(program.lines.iter()));
    assert!(head.starts_with("POST /api/v1/push?k=v&a HTTP/1.1\r\n"), "{head}");
    for line in ["Authorization: Token geheim", "X-Scope-OrgID: ours", "X-Key: geheim"] {
        assert!(head.contains(&format!("\r\n{line}\r\n")), "{line} in {head}");
    }
    assert!(!head.contains("theirs") && !head.contains("Basic"), "{head}");
    assert!(!message.contains("geheim"), "{message}");
}
