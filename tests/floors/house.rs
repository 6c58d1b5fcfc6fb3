//! The tree as a whole: the order of its capabilities, and all violations in it.

use std::collections::BTreeSet;
use std::fmt;
use std::fs;
use std::path::Path;

use crate::bans::bans;
use crate::imports::{Import, ModulePath, imports, test_modules};
use crate::rings::{Graph, rings};
use crate::text::{Token, tokens};

/// Modules at the crate's root, lowest first: a capability imports those before it and itself.
const ORDER: [&str; 28] = [
    "base",
    "wire",
    "relabel",
    "runtime",
    "incidents",
    "tls",
    "http_client",
    "credentials",
    "upstream",
    "access",
    "election",
    "sender",
    "ledger",
    "queue",
    "journal",
    "cluster",
    "proxy",
    "diagnosis",
    "admin",
    "config",
    "cli",
    "config_tests",
    "server",
    "ctl",
    "demo",
    "verify",
    "lib",
    "main",
];

/// The first module that may do everything that a program does.
const ROOF: &str = "config";

/// Capabilities without any I/O.
const PURE: [&str; 4] = ["base", "wire", "relabel", "diagnosis"];

/// Pure files in a capability that has no `io` folder.
const PURE_FILES: [&str; 9] = [
    "incidents/assumption.rs",
    "incidents/loss.rs",
    "incidents/finding.rs",
    "incidents/kind.rs",
    "incidents/shown.rs",
    "incidents/tracker.rs",
    "incidents/verdict.rs",
    "upstream/outcome.rs",
    "upstream/waiting.rs",
];

/// Files whose job is state that threads share. They may name no socket, file, thread or clock.
const SHARED: &[&str] = &[
    "cluster/cluster_handle.rs",
    "election/agenda.rs",
    "election/delivery_marks.rs",
    "election/group_state.rs",
    "election/group_state/forgetting.rs",
    "election/mirror_state.rs",
    "election/source_state.rs",
    "election/tenant_hints.rs",
    "election/tenant_usage.rs",
    "election/thread_settings.rs",
    "runtime/metrics.rs",
    "sender/io/shared_values.rs",
];

/// The reach of a file, from nothing to everything.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reach {
    /// Values in, values out: [`PURE`], and the files beside the `io` of a capability.
    Pure,
    Shared,
    Io,
    Roof,
}

/// The place in `ORDER` of a path's first module, if it is listed.
fn place(name: &str) -> Option<usize> {
    ORDER.iter().position(|it| *it == name)
}

/// The reach of the file at `path`, whose capability keeps its I/O in a folder if `has_io`.
fn reach(path: &str, has_io: bool) -> Option<Reach> {
    let (name, below) = path.split_once('/').unwrap_or((path.trim_end_matches(".rs"), ""));
    let is_io = below.starts_with("io/") || below == "io.rs";
    Some(match place(name)? {
        _ if SHARED.contains(&path) => Reach::Shared,
        _ if PURE.contains(&name) || PURE_FILES.contains(&path) || (has_io && !is_io) => {
            Reach::Pure
        }
        it if Some(it) >= place(ROOF) => Reach::Roof,
        _ => Reach::Io,
    })
}

/// Kinds of violations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    NoPlace,
    UpwardImport,
    ImpureImport,
    Ring,
    Unwrap,
    Unfinished,
    Print,
    Sleep,
    Socket,
    File,
    Thread,
    Clock,
    Global,
    SharedState,
}

impl Kind {
    pub const ALL: [Kind; 14] = [
        Kind::NoPlace,
        Kind::UpwardImport,
        Kind::ImpureImport,
        Kind::Ring,
        Kind::Unwrap,
        Kind::Unfinished,
        Kind::Print,
        Kind::Sleep,
        Kind::Socket,
        Kind::File,
        Kind::Thread,
        Kind::Clock,
        Kind::Global,
        Kind::SharedState,
    ];
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Violation {
    pub file: String,
    pub line: usize,
    pub kind: Kind,
    pub why: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {:?}: {}", self.file, self.line, self.kind, self.why)
    }
}

/// Violations, and the numbers of files and imports read, so that an empty inspection is noticed.
#[derive(Debug)]
pub struct Report {
    pub violations: Vec<Violation>,
    pub files: usize,
    pub imports: usize,
}

struct File {
    /// The path under the source folder.
    path: String,
    module: ModulePath,
    place: Option<usize>,
    reach: Option<Reach>,
    tokens: Vec<Token>,
    imports: Vec<Import>,
}

impl File {
    fn read(root: &Path, path: String) -> File {
        let source = fs::read_to_string(root.join(&path)).expect("a source file can be read");
        let stem = path.trim_end_matches(".rs").trim_end_matches("/mod");
        let name = stem.split('/').next().unwrap_or_default();
        let has_io = root.join(name).join("io").is_dir();
        let (place, reach) = (place(name), reach(&path, has_io));
        let root_file = stem == "main" || stem == "lib";
        let below = stem.split('/').filter(|_| !root_file).map(str::to_owned);
        let module = ["crate".to_owned()].into_iter().chain(below).collect();
        File { path, module, place, reach, tokens: tokens(&source), imports: Vec::new() }
    }

    fn violation(&self, line: usize, kind: Kind, why: String) -> Violation {
        Violation { file: format!("src/{}", self.path), line, kind, why }
    }
}

/// Inspects every Rust file under the source folder `root`.
pub fn inspect(root: &Path) -> Report {
    let files = read_all(root);
    let mut violations = Vec::new();
    for file in &files {
        judge_place(file, &files, &mut violations);
        if let Some(reach) = file.reach {
            let found = bans(&file.path, reach, &file.tokens, &file.imports);
            violations
                .extend(found.into_iter().map(|(line, kind, why)| file.violation(line, kind, why)));
        }
    }
    judge_rings(&files, &mut violations);
    violations.sort();
    violations.dedup_by_key(|it| (it.file.clone(), it.line, it.kind));
    let own = |file: &File| file.imports.iter().filter(|it| it.path[0] == "crate").count();
    Report { violations, files: files.len(), imports: files.iter().map(own).sum() }
}

fn read_all(root: &Path) -> Vec<File> {
    let mut paths = Vec::new();
    collect(root, "", &mut paths);
    paths.sort();
    let mut files: Vec<File> = paths.into_iter().map(|path| File::read(root, path)).collect();
    let modules: BTreeSet<ModulePath> = files.iter().map(|file| file.module.clone()).collect();
    let tests: Vec<ModulePath> =
        files.iter().flat_map(|file| test_modules(&file.tokens, &file.module)).collect();
    for file in &mut files {
        if tests.iter().any(|test| file.module.starts_with(test)) {
            file.tokens.iter_mut().for_each(|token| token.test = true);
        }
        file.imports = imports(&file.tokens, &file.module, &modules);
    }
    files
}

fn collect(root: &Path, below: &str, paths: &mut Vec<String>) {
    for entry in fs::read_dir(root.join(below)).expect("a source folder can be read") {
        let entry = entry.expect("a source folder can be read to its end");
        let name = entry.file_name().into_string().expect("a source file has a plain name");
        let path = if below.is_empty() { name } else { format!("{below}/{name}") };
        if root.join(&path).is_dir() {
            collect(root, &path, paths);
        } else if path.ends_with(".rs") {
            paths.push(path);
        }
    }
}

fn judge_place(file: &File, files: &[File], violations: &mut Vec<Violation>) {
    let (Some(place), Some(reach)) = (file.place, file.reach) else {
        let why = "is no part of a capability: see `ORDER`".to_owned();
        violations.push(file.violation(1, Kind::NoPlace, why));
        return;
    };
    for import in file.imports.iter().filter(|it| it.path[0] == "crate" && it.path.len() > 1) {
        // `tests/support` is included by its path, for unit tests only.
        if import.test && import.path[1] == "support" {
            continue;
        }
        let path = import.path.join("::");
        // Items of the crate's root itself are only for the highest modules.
        if self::place(&import.path[1]).map_or(reach < Reach::Roof, |it| it > place) {
            let why = format!("{} imports {path}", ORDER[place]);
            violations.push(file.violation(import.line, Kind::UpwardImport, why));
        } else if reach == Reach::Pure
            && !import.test
            && target(files, import).and_then(|it| files[it].reach) > Some(Reach::Pure)
        {
            let why = format!("a pure file imports {path}");
            violations.push(file.violation(import.line, Kind::ImpureImport, why));
        }
    }
}

/// The file that an import leads to.
fn target(files: &[File], import: &Import) -> Option<usize> {
    let all = (0..files.len()).filter(|it| import.path.starts_with(&files[*it].module));
    all.max_by_key(|it| files[*it].module.len())
}

/// Finds rings within a capability; a ring between two needs an import that points up. Tests may
/// import the users of the code under test, so their imports count for no ring.
fn judge_rings(files: &[File], violations: &mut Vec<Violation>) {
    let target = |import: &Import| target(files, import);
    let mut graph = Graph::new();
    for (index, file) in files.iter().enumerate() {
        let targets =
            file.imports.iter().filter(|it| !it.test && it.path.len() > 1).filter_map(target);
        let beside = targets.filter(|to| *to != index && files[*to].place == file.place);
        graph.insert(index, beside.collect());
    }
    for ring in rings(&graph) {
        let (first, second) = (&files[ring[0]], ring[1]);
        let line = first.imports.iter().find(|it| !it.test && target(it) == Some(second));
        let mut way: Vec<&str> = ring.iter().map(|it| files[*it].path.as_str()).collect();
        way.push(&first.path);
        let line = line.map_or(1, |import| import.line);
        violations.push(first.violation(line, Kind::Ring, way.join(" -> ")));
    }
}
