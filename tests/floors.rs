//! Checks the tree under `src`: imports follow the order of the capabilities and make no ring, and
//! pure files name no socket, file, thread or clock. The checks read the source text, so they need
//! no compiler and allow no exception.

#[path = "floors/bans.rs"]
mod bans;
#[path = "floors/house.rs"]
mod house;
#[path = "floors/imports.rs"]
mod imports;
#[path = "floors/rings.rs"]
mod rings;
#[path = "floors/text.rs"]
mod text;

use std::fs;
use std::path::{Path, PathBuf};

use house::Kind::{self, *};
use house::inspect;

/// A temporary tree, written anew for each test.
fn tree(name: &str, files: &[(&str, String)]) -> PathBuf {
    let root = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    if root.exists() {
        fs::remove_dir_all(&root).expect("the old tree can be removed");
    }
    for (path, source) in files {
        let path = root.join(path);
        fs::create_dir_all(path.parent().expect("a file lies in a folder")).expect("a new folder");
        fs::write(path, source).expect("a new file");
    }
    root
}

#[test]
fn the_house_is_in_order() {
    let report = inspect(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"));
    let list: Vec<String> = report.violations.iter().map(ToString::to_string).collect();
    assert!(list.is_empty(), "{} violations:\n{}", list.len(), list.join("\n"));
    assert!(report.files >= 10, "only {} files were read", report.files);
    assert!(report.imports >= report.files, "only {} imports were understood", report.imports);
}

#[test]
fn the_files_of_perf_make_no_ring() {
    let report = inspect(&Path::new(env!("CARGO_MANIFEST_DIR")).join("perf/src"));
    let rings = Vec::from_iter(report.violations.iter().filter(|it| it.kind == Ring));
    assert!(rings.is_empty() && report.imports >= report.files, "{rings:#?}");
}

#[test]
fn the_state_of_the_ledger_imports_nothing_from_the_rule_or_the_reports() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/ledger/state");
    for entry in fs::read_dir(folder).expect("the folder is there") {
        let path = entry.expect("it can be read").path();
        let text = fs::read_to_string(&path).expect("it is text");
        let mut own = text.lines().filter_map(|it| it.strip_prefix("use crate::ledger::"));
        assert_eq!(own.find(|it| !it.starts_with("state::")), None, "{path:?}");
    }
}

/// A path under the source folder, its text, and the violations expected in it.
type Case = (&'static str, &'static str, &'static [(usize, Kind)]);

#[rustfmt::skip]
const BAD: &[Case] = &[
    ("attic/new.rs", "\n", &[(1, NoPlace)]),
    ("base/up.rs", "//! Doc.\nuse crate::wire::low::X;\n", &[(2, UpwardImport)]),
    ("wire/up.rs", "use crate::{base::low,\n election::{low::A}};\n", &[(2, UpwardImport)]),
    ("queue/up.rs", "use super::super::cluster::low;\n", &[(1, UpwardImport)]),
    ("proxy/up.rs", "use crate::config::Config;\n", &[(1, UpwardImport)]),
    ("runtime/up.rs", "fn f() {\n    crate::queue::io::low::open();\n}\n", &[(2, UpwardImport)]),
    ("proxy/root.rs", "use crate::Anything;\n", &[(1, UpwardImport)]),
    ("proxy/alias.rs", "use crate as c;\nfn f() { c::demo::run() }\n", &[(2, UpwardImport)]),
    ("election/tested.rs", "#[cfg(test)]\nmod tests {\n    use crate::proxy::low;\n}\n", &[(3, UpwardImport)]),
    ("election/io/low.rs", "use std::{fs, thread};\n", &[]),
    ("election/impure.rs", "use crate::election::io::low;\n", &[(1, ImpureImport)]),
    ("election/impure_below.rs", "\nuse crate::runtime::print;\n", &[(2, ImpureImport)]),
    ("election/impure_shared.rs", "use super::delivery_marks::Marks;\n", &[(1, ImpureImport)]),
    ("election/delivery_marks.rs", "use std::sync::Mutex;\nuse std::fs;\n", &[(2, File)]),
    ("wire/ring_a.rs", "\nuse super::ring_b::B;\n", &[(2, Ring)]),
    ("wire/ring_b.rs", "use crate::wire::ring_c;\nfn f() { ring_c::f() }\n", &[]),
    ("wire/ring_c.rs", "fn f() {\n    super::ring_a::f();\n}\n", &[]),
    ("proxy/unwrap.rs", "fn f() {\n    a\n        .unwrap();\n}\n", &[(3, Unwrap)]),
    ("config.rs", "fn f() { x.unwrap() }\n", &[(1, Unwrap)]),
    ("server.rs", "fn f() {\n    unimplemented!();\n    todo![]\n}\n", &[(2, Unfinished), (3, Unfinished)]),
    ("cli.rs", "fn f() {\n    println!();\n    dbg!(1);\n}\n", &[(3, Print)]),
    ("runtime/print.rs", "fn f() {\n    println!();\n    eprintln!();\n}\n", &[(2, Print), (3, Print)]),
    ("runtime/log.rs", "fn f() {\n    println!();\n    eprintln!();\n}\n", &[(2, Print)]),
    ("election/sleep.rs", "fn f() {\n    std::thread::sleep(d);\n}\n", &[(2, Sleep), (2, Thread)]),
    ("base/socket.rs", "use std::net::{IpAddr,\n    TcpStream};\n", &[(2, Socket)]),
    ("wire/socket.rs", "use std::net;\nfn f() { net::UdpSocket::bind(a) }\n", &[(2, Socket)]),
    ("election/socket.rs", "use monoio::io::Anything;\n", &[(1, Socket)]),
    ("election/source_state.rs", "use std::{\n    net::*,\n};\n", &[(2, Socket)]),
    ("base/file.rs", "use std::{fmt, fs};\n", &[(1, File)]),
    ("election/group_state.rs", "fn f() {\n    std::fs::read(p);\n}\n", &[(2, File)]),
    ("wire/thread.rs", "use std::{thread::JoinHandle};\n", &[(1, Thread)]),
    ("election/memory.rs", "use std::thread;\n", &[(1, Thread)]),
    ("wire/clock.rs", "use std::time::{Duration,\n    SystemTime};\n", &[(2, Clock)]),
    ("election/clock.rs", "fn f() {\n    let now = Instant::now();\n}\n", &[(2, Clock)]),
    ("runtime/metrics.rs", "use std::time::Instant;\n", &[(1, Clock)]),
    ("base/global.rs", "static A: u8 = 1;\nstatic B: OnceLock<u8> = OnceLock::new();\n", &[(2, Global)]),
    ("election/global.rs", "fn f(x: &'static mut u8) {}\nstatic mut A: u8 = 1;\n", &[(2, Global)]),
    ("wire/global.rs", "thread_local! { static A: u8 = 1; }\n", &[(1, Global)]),
    ("base/shared.rs", "use std::sync::{Arc, Mutex};\n", &[(1, SharedState)]),
    ("election/shared.rs", "fn f(x: &AtomicU64) {}\n", &[(1, SharedState)]),
];

#[test]
fn each_violation_is_found_where_it_stands() {
    let files: Vec<_> = BAD.iter().map(|(path, source, _)| (*path, (*source).to_owned())).collect();
    let report = inspect(&tree("floors-bad", &files));

    let in_file = |(path, _, all): &Case| {
        let file = format!("src/{path}");
        all.iter().map(|(line, kind)| (file.clone(), *line, *kind)).collect::<Vec<_>>()
    };
    let mut expected: Vec<_> = BAD.iter().flat_map(in_file).collect();
    let mut found: Vec<_> =
        report.violations.iter().map(|it| (it.file.clone(), it.line, it.kind)).collect();
    expected.sort();
    found.sort();
    assert_eq!(found, expected);
    assert_eq!(report.files, BAD.len(), "each file was read");
    for kind in Kind::ALL {
        assert!(found.iter().any(|(_, _, it)| *it == kind), "nothing shows {kind:?}");
    }
}

#[test]
fn a_violation_is_printed_with_its_place_and_reason() {
    let files =
        [("wire/a.rs", "use super::b;\n"), ("wire/b.rs", "\nuse super::a;\nuse std::fs;\n")];
    let files = files.map(|(path, source)| (path, source.to_owned()));
    let report = inspect(&tree("floors-printed", &files));
    let lines: Vec<String> = report.violations.iter().map(ToString::to_string).collect();
    let ring = "src/wire/a.rs:1: Ring: wire/a.rs -> wire/b.rs -> wire/a.rs";
    assert_eq!(lines, [ring, "src/wire/b.rs:3: File: std::fs: no files outside of `io`"]);
}

#[rustfmt::skip]
const GOOD: &[(&str, &str)] = &[
    ("lib.rs", "pub mod base;\npub mod proxy;\n"),
    ("main.rs", "use highlander::server;\nfn main() { println!(); server::start() }\n"),
    ("server.rs", "use crate::{config::Config, proxy::low};\nfn f() { std::thread::sleep(d) }\n"),
    ("config.rs", "use std::fs;\n"),
    ("base/mod.rs", "pub mod low;\npub mod high;\n#[cfg(test)]\nmod tests;\n"),
    ("base/low.rs", "//! `x.unwrap()`, use std::fs;\n/* use crate::proxy::low; /* todo!() */ */\n\
        const A: &str = \"std::thread::sleep\";\nconst B: &str = r#\"dbg!(\"x\")\"#;\n\
        fn f<'a>(x: char) -> bool { x == '\"' || y.unwrap_or(1) }\nstatic C: &[u8] = b\"Mutex\";\n"),
    ("base/high.rs", "use super::low;\nuse std::net::{IpAddr, SocketAddr};\nuse std::time::Duration;\n"),
    ("base/tests.rs", "use super::*;\nfn f() { x.unwrap(); std::thread::sleep(d) }\n"),
    ("wire/mod.rs", "mod a;\n#[cfg(test)]\nmod b;\npub use a::A;\n"),
    ("wire/a.rs", "pub struct A;\n#[cfg(test)]\nmod tests {\n    use super::super::b;\n\
        fn f() { std::fs::read(p).unwrap() }\n}\n"),
    ("wire/b.rs", "use super::a::A;\nuse std::fs;\nfn f() { x.unwrap() }\n"),
    ("election/c.rs", "#[cfg(test)]\n#[path = \"c_tests.rs\"]\nmod tests;\n"),
    ("election/c_tests.rs", "use std::fs;\nfn f() { x.unwrap() }\n"),
    ("election/a.rs", "use crate::{base::low, wire::A};\n"),
    ("election/delivery_marks.rs", "use std::sync::Mutex;\nstatic A: AtomicU64 = AtomicU64::new(0);\n"),
    ("election/io/low.rs", "use crate::election::delivery_marks;\nuse std::{fs, net::TcpStream, thread, time::Instant};\n"),
    ("runtime/log.rs", "fn f() { eprintln!() }\n"),
    ("proxy/low.rs", "use crate::runtime::log;\nuse std::{fs, net::TcpStream, thread, time::Instant};\n"),
];

#[test]
fn a_good_tree_gives_no_violation() {
    let files: Vec<_> = GOOD.iter().map(|(path, source)| (*path, (*source).to_owned())).collect();
    let report = inspect(&tree("floors-good", &files));
    assert_eq!(report.violations, []);
    assert_eq!(report.files, GOOD.len(), "each file was read");
}
