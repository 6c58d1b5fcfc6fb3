//! The Debian package: installed, configured, run as its unit says, upgraded, removed and purged.
//!
//! This happens on an overlay of the machine's own system, in a mount namespace, with the written
//! files in memory, and with networks and processes apart. So a Highlander that is installed here
//! stays as it is, no port is taken, and a failed test leaves nothing behind. The test needs root,
//! as the tests of networks do; `.ci/install` brings the other programs.

use std::env;
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::guard::Guard;
use crate::support::{Endpoint, NO_CONTENT};

const PATIENCE: Duration = Duration::from_secs(30);
/// Set in the process that runs in the namespaces.
const WITHIN: &str = "HIGHLANDER_PACKAGE_WITHIN";
/// Root's own path; the user who runs the tests may have another one.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const CONFIG: &str = "/etc/highlander/highlander.yml";
const STATE: &str = "/var/lib/highlander";
const UNIT: &str = "/usr/lib/systemd/system/highlander.service";
/// The package prints this after its first installation.
const HINT: &str = "name your storage in /etc/highlander/highlander.yml";

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs root and dpkg")]
fn a_package_is_installed_run_upgraded_and_purged_without_a_trace() {
    if let Some(folder) = env::var_os(WITHIN) {
        return within(&System::make(Path::new(&folder)));
    }
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a new folder");
    build(folder.path());
    // The process holds the namespaces, so that they end with it.
    let ran = Command::new("unshare")
        .args(["--mount", "--net", "--pid", "--fork", "--mount-proc", "--kill-child", "--"])
        .arg(env::current_exe().expect("it runs"))
        .args(["--exact", "--nocapture"])
        .arg("package::a_package_is_installed_run_upgraded_and_purged_without_a_trace")
        .env(WITHIN, folder.path())
        .output();
    let printed = done("the test within its namespaces", ran.expect("unshare is there"));
    assert!(printed.contains("1 passed"), "{printed}");
}

/// Builds a package of the program, and a second one with another version and another default
/// configuration.
fn build(folder: &Path) {
    let path = |path: &Path| path.to_string_lossy().into_owned();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("dist/package");
    let binary = env!("CARGO_BIN_EXE_highlander");
    let printed = run(&path(&script), &[binary, &path(folder), "1.0.0"]);
    let (first, second) = (folder.join("1.0.0.deb"), folder.join("1.0.1.deb"));
    fs::rename(printed.trim_end(), &first).expect("the path is its last line");
    let again = folder.join("again");
    run("dpkg-deb", &["-R", &path(&first), &path(&again)]);
    let documents = again.join("usr/share/doc/highlander");
    assert!(crate::links::pages(&documents).len() > 10, "the pages are missing");
    assert_eq!(crate::links::broken(&documents), Vec::<String>::new());
    let control = fs::read_to_string(again.join("DEBIAN/control")).expect("each package has one");
    let control = control.replace("\nVersion: 1.0.0\n", "\nVersion: 1.0.1\n");
    fs::write(again.join("DEBIAN/control"), control).expect("it can be written");
    let config = again.join(CONFIG.trim_start_matches('/'));
    let text = fs::read_to_string(&config).expect("it is in the package") + "# More to say.\n";
    fs::write(&config, text).expect("it can be written");
    // Without compression, which would take seconds.
    run("dpkg-deb", &["--root-owner-group", "-Znone", "-b", &path(&again), &path(&second)]);
}

/// Asserts success and returns the output.
fn done(what: &str, output: Output) -> String {
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    let wrong = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{what}: {}\n{printed}{wrong}", output.status);
    printed + &wrong
}

fn run(program: &str, args: &[&str]) -> String {
    let output = Command::new(program).args(args).output();
    done(&format!("{program} {args:?}"), output.expect("the program is there"))
}

/// A writable copy of this system.
struct System {
    root: PathBuf,
    /// The folder with all written files.
    upper: PathBuf,
}

impl System {
    fn make(folder: &Path) -> System {
        let stage = folder.join("stage");
        fs::create_dir(&stage).expect("a new folder");
        let place = |name: &str| {
            let place = stage.join(name);
            fs::create_dir(&place).expect("a new folder");
            place
        };
        let text = |path: &Path| path.to_string_lossy().into_owned();
        run("mount", &["-t", "tmpfs", "tmpfs", &text(&stage)]);
        let (upper, work, root) = (place("upper"), place("work"), place("root"));
        let layers = format!("lowerdir=/,upperdir={},workdir={}", text(&upper), text(&work));
        run("mount", &["-t", "overlay", "overlay", "-o", &layers, &text(&root)]);
        run("mount", &["-t", "proc", "proc", &text(&root.join("proc"))]);
        run("mount", &["--rbind", "/dev", &text(&root.join("dev"))]);
        run("ip", &["link", "set", "lo", "up"]);
        for version in ["1.0.0", "1.0.1"] {
            let package = folder.join(format!("{version}.deb"));
            fs::copy(package, root.join(format!("{version}.deb"))).expect("there is room");
        }
        let system = System { root, upper };
        // A package that is installed on this machine is not the one under test.
        let _ = system.command(&["dpkg", "--purge", "highlander"]).output();
        let _ = fs::remove_dir_all(system.path("/etc/highlander"));
        let _ = fs::remove_dir_all(system.path(STATE));
        system
    }

    fn path(&self, path: &str) -> PathBuf {
        self.root.join(path.trim_start_matches('/'))
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new("chroot");
        command.arg(&self.root).args(args).env("DEBIAN_FRONTEND", "noninteractive");
        command.env("LC_ALL", "C.UTF-8").env("PATH", PATH).current_dir("/");
        command
    }

    fn run(&self, args: &[&str]) -> String {
        done(&format!("{args:?}"), self.command(args).output().expect("chroot is there"))
    }

    /// Runs dpkg. Triggers of other packages are skipped, as they take seconds.
    fn dpkg(&self, args: &[&str]) -> String {
        self.run(&[&["dpkg", "--no-triggers"], args].concat())
    }

    /// Owner, group and mode of a file.
    fn rights(&self, path: &str) -> String {
        self.run(&["stat", "-c", "%U %G %a", path]).trim_end().to_owned()
    }

    /// Written files that still exist and have Highlander in their name.
    fn left(&self) -> String {
        let upper = self.upper.to_string_lossy();
        // A device without a number marks a deleted file; `man` keeps pages that it was asked for.
        let found = run("find", &[&upper, "-iname", "*highlander*", "!", "-type", "c"]);
        found.lines().filter(|path| !path.contains("/var/cache/man/")).collect()
    }
}

fn within(system: &System) {
    let (sender, bodies) = channel();
    let storage = Endpoint::start(move |got| {
        let _ = sender.send(got.body.clone());
        NO_CONTENT.to_vec()
    });

    install(system);
    let edited = format!("  - url: http://{}/api/v1/push\n", storage.address);
    let written = fs::read_to_string(system.path(CONFIG)).expect("it is installed");
    let edited = written.replace("  - url: http://localhost:8428/api/v1/write\n", &edited);
    assert_ne!(edited, written);
    fs::write(system.path(CONFIG), &edited).expect("it can be written");
    serve(system, &bodies);

    // Without the option dpkg would ask which of the two configurations to keep.
    let printed = system.dpkg(&["--force-confold", "-i", "/1.0.1.deb"]);
    assert!(!printed.contains(HINT), "{printed}");
    assert!(system.path(&format!("{CONFIG}.dpkg-dist")).exists(), "the new one lies beside it");
    let version = system.run(&["dpkg-query", "-W", "-f", "${Version} ${Status}", "highlander"]);
    assert_eq!(version, "1.0.1 install ok installed");
    assert_eq!(fs::read_to_string(system.path(CONFIG)).ok().as_deref(), Some(&*edited));
    assert_eq!(system.rights(CONFIG), "root highlander 640");
    assert_eq!(system.run(&["systemctl", "is-enabled", "highlander"]), "enabled\n");
    serve(system, &bodies);
    remove(system, &edited);
}

/// The package is complete and valid, its files have the right owners, and it starts nothing by
/// itself.
fn install(system: &System) {
    let printed = system.dpkg(&["-i", "/1.0.0.deb"]);
    assert_eq!(printed.matches(HINT).count(), 1, "{printed}");
    assert_eq!(system.rights("/etc/highlander"), "root highlander 750");
    assert_eq!(system.rights(CONFIG), "root highlander 640");
    assert_eq!(system.rights(STATE), "highlander highlander 700");
    let enabled = system.command(&["systemctl", "is-enabled", "highlander"]).output();
    assert_eq!(enabled.expect("chroot is there").stdout, b"disabled\n");
    let printed = system.run(&["highlander", "check", CONFIG]);
    assert_eq!(
        printed,
        format!("{CONFIG} is good: it writes to http://localhost:8428/api/v1/write\n")
    );
    // The unit is not at fault if `man` is missing.
    let printed = system.run(&["systemd-analyze", "verify", "--man=no", UNIT]);
    assert_eq!(printed, "", "systemd-analyze verify");
    // The machine may be set up to leave out manuals and documents.
    let verified = system.dpkg(&["--verify", "highlander"]);
    let wrong: Vec<_> = verified.lines().filter(|line| !line.contains(" /usr/share/")).collect();
    assert!(wrong.is_empty(), "{wrong:?}");
    let held = run("dpkg-deb", &["-c", &system.path("/1.0.0.deb").to_string_lossy()]);
    for file in [
        "README.md",
        "CHANGELOG.md",
        "dist/RUNBOOK.md",
        "dist/alerts.yml",
        "dist/grafana.json",
        "copyright",
    ] {
        assert!(held.contains(&format!("/usr/share/doc/highlander/{file}\n")), "{held}");
    }
    for file in ["RUNBOOK.md", "alerts.yml", "grafana.json"] {
        let link = format!("/usr/share/doc/highlander/{file} -> dist/{file}\n");
        assert!(held.contains(&link), "{held}");
    }
    for file in [
        "man1/highlander.1.gz",
        "completions/highlander",
        "completions/_highlander",
        "/highlander.fish",
    ] {
        assert!(held.contains(&format!("{file}\n")), "{held}");
    }
    assert!(held.lines().all(|line| line.contains(" root/root ")), "{held}");
    system.run(&["systemctl", "--quiet", "enable", "highlander"]);
}

/// Runs the unit's command, with the unit's user and restrictions, and pushes through it.
fn serve(system: &System, bodies: &Receiver<Vec<u8>>) {
    let unit = fs::read_to_string(system.path(UNIT)).expect("it is installed");
    let line = unit.lines().find_map(|line| line.strip_prefix("ExecStart="));
    let line = format!("umask 0077; exec {}", line.expect("it starts something"));
    let mut service = Guard::spawn(
        system
            .command(&["setpriv", "--reuid=highlander", "--regid=highlander", "--clear-groups"])
            .args(["--inh-caps=-all", "--bounding-set=-all", "--no-new-privs", "--reset-env"])
            .args(["sh", "-c", &line]),
    );
    let start = Instant::now();
    while !ask("127.0.0.1:9092", b"GET /-/ready HTTP/1.1\r\nHost: a\r\n\r\n")
        .starts_with("HTTP/1.1 200 ")
    {
        assert!(service.status().is_none(), "it has ended");
        assert!(start.elapsed() < PATIENCE, "it is not ready");
        thread::sleep(Duration::from_millis(20));
    }
    let answer = ask(
        "127.0.0.1:9091",
        b"POST /api/v1/write?highlander_weight=5&highlander_source=a HTTP/1.1\r\nHost: a\r\n\
          Content-Length: 3\r\n\r\nabc",
    );
    assert!(answer.starts_with("HTTP/1.1 204 "), "{answer}");
    assert_eq!(bodies.recv_timeout(PATIENCE).as_deref(), Ok(&b"abc"[..]));
    let promoted = format!("{STATE}/promoted");
    while !system.path(&promoted).exists() {
        assert!(start.elapsed() < PATIENCE, "nothing is kept of who is promoted");
        thread::sleep(Duration::from_millis(20));
    }
    assert_eq!(system.rights(&promoted), "highlander highlander 600");
    service.signal(Signal::TERM);
    assert_eq!(service.await_end(PATIENCE).expect("it ends").code(), Some(0));
}

/// `remove` keeps the administrator's files, and `purge` leaves nothing.
fn remove(system: &System, edited: &str) {
    fs::write(system.path("/etc/highlander/password"), "geheim").expect("it can be written");
    system.dpkg(&["--remove", "highlander"]);
    for path in ["/usr/bin/highlander", UNIT, "/usr/share/doc/highlander"] {
        assert!(!system.path(path).exists(), "{path} is left");
    }
    assert_eq!(fs::read_to_string(system.path(CONFIG)).ok().as_deref(), Some(edited));
    assert!(system.path(STATE).join("promoted").exists(), "what it kept is gone");
    let link = "/etc/systemd/system/multi-user.target.wants/highlander.service";
    assert!(system.path(link).symlink_metadata().is_err(), "{link} leads nowhere");
    system.dpkg(&["--purge", "highlander"]);
    assert_eq!(system.left(), "");
    assert!(!system.path("/etc/highlander").exists() && !system.path(STATE).exists());
    let known = system.command(&["dpkg-query", "-W", "highlander"]).output();
    assert!(!known.expect("chroot is there").status.success(), "dpkg still knows it");
}

/// Sends a request and returns the beginning of the answer, empty while nothing listens.
fn ask(address: &str, request: &[u8]) -> String {
    let Ok(mut stream) = TcpStream::connect(address) else { return String::new() };
    stream.set_read_timeout(Some(PATIENCE)).expect("a live socket");
    let mut answer = [0; 4096];
    let length = stream.write_all(request).and_then(|()| stream.read(&mut answer));
    String::from_utf8_lossy(&answer[..length.unwrap_or(0)]).into_owned()
}
