//! Names that a file must not contain outside its tests, by its reach.

use crate::house::{Kind, Reach};
use crate::imports::Import;
use crate::text::{Token, starts_with};

/// A banned name: its line, its kind, and the reason.
pub type Ban = (usize, Kind, String);

/// Names of `std::net` that are values and no sockets.
const NET_VALUES: [&str; 7] = [
    "IpAddr",
    "Ipv4Addr",
    "Ipv6Addr",
    "SocketAddr",
    "SocketAddrV4",
    "SocketAddrV6",
    "AddrParseError",
];

/// Crates that consist of sockets, threads or signals.
const SOCKET_CRATES: [&str; 5] = ["monoio", "io_uring", "socket2", "rustix", "signal_hook"];

/// Types that make a `static` a variable, besides those that begin with `Atomic` or `ArcSwap`.
const CELLS: [&str; 9] = [
    "Mutex",
    "RwLock",
    "OnceLock",
    "LazyLock",
    "OnceCell",
    "LazyCell",
    "Cell",
    "RefCell",
    "UnsafeCell",
];

/// All banned names in a file; `file` is its path under the source folder.
pub fn bans(file: &str, reach: Reach, tokens: &[Token], imports: &[Import]) -> Vec<Ban> {
    let mut bans = Vec::new();
    for index in (0..tokens.len()).filter(|index| !tokens[*index].test) {
        let found = calls(file, reach, &tokens[index..])
            .or_else(|| (reach < Reach::Shared).then(|| state(index, tokens)).flatten());
        if let Some((kind, why)) = found {
            bans.push((tokens[index].line, kind, why.to_owned()));
        }
    }
    if reach < Reach::Io {
        for import in imports.iter().filter(|import| !import.test) {
            let path: Vec<&str> = import.path.iter().map(String::as_str).collect();
            let named = import.path.join("::");
            let kinds = effects(&path);
            bans.extend(kinds.map(|(kind, why)| (import.line, kind, format!("{named}: {why}"))));
        }
    }
    bans
}

fn calls(file: &str, reach: Reach, rest: &[Token]) -> Option<(Kind, &'static str)> {
    if starts_with(rest, &[".", "unwrap", "(", ")"]) {
        return Some((Kind::Unwrap, "unwrap() hides why it cannot fail"));
    }
    let opens = rest.get(2).is_some_and(|it| matches!(it.text.as_str(), "(" | "[" | "{"));
    if !opens || rest[1].text != "!" {
        return None;
    }
    match rest[0].text.as_str() {
        "todo" | "unimplemented" => Some((Kind::Unfinished, "unfinished code panics")),
        "dbg" => Some((Kind::Print, "dbg! is for debugging")),
        "eprint" | "eprintln" if file == "runtime/log.rs" => None,
        "print" | "println" | "eprint" | "eprintln" if reach < Reach::Roof => {
            Some((Kind::Print, "only the roof prints, the log aside"))
        }
        "thread_local" if reach < Reach::Shared => {
            Some((Kind::Global, "a pure file has nothing global"))
        }
        _ => None,
    }
}

fn state(index: usize, tokens: &[Token]) -> Option<(Kind, &'static str)> {
    let name = tokens[index].text.as_str();
    let lifetime = index > 0 && tokens[index - 1].text == "'";
    if name == "static" && !lifetime {
        let of_type = tokens[index..].iter().take_while(|it| it.text != "=" && it.text != ";");
        let variable = of_type.skip(1).any(|it| it.text == "mut" || is_cell(&it.text));
        return variable.then_some((Kind::Global, "a pure file has nothing global"));
    }
    let shared = matches!(name, "Mutex" | "RwLock" | "Condvar") || name.starts_with("Atomic");
    shared.then_some((Kind::SharedState, "a pure file shares nothing between threads"))
}

fn is_cell(name: &str) -> bool {
    CELLS.contains(&name) || name.starts_with("Atomic") || name.starts_with("ArcSwap")
}

/// Effects of a path on the world: a path may have two at once.
fn effects(path: &[&str]) -> impl Iterator<Item = (Kind, &'static str)> + use<> {
    let sleep = matches!(path, ["std", "thread", "sleep", ..]);
    let effect = match path {
        ["std", "net", name, ..] if !NET_VALUES.contains(name) => Some(Kind::Socket),
        ["std", "os", ..] => Some(Kind::Socket),
        [name, ..] if SOCKET_CRATES.contains(name) => Some(Kind::Socket),
        ["std", "fs", ..] => Some(Kind::File),
        ["std", "thread", ..] => Some(Kind::Thread),
        ["std", "time", "Instant" | "SystemTime" | "UNIX_EPOCH" | "*", ..] => Some(Kind::Clock),
        [.., "Instant" | "SystemTime" | "Timestamp", "now"]
        | ["jiff", "ZonedDateTime" | "tz" | "*", ..] => Some(Kind::Clock),
        _ => None,
    };
    let why = |kind| match kind {
        Kind::Socket => "no sockets outside of `io`",
        Kind::File => "no files outside of `io`",
        Kind::Thread => "no threads outside of `io`",
        _ => "no clocks outside of `io`: the time is handed in",
    };
    let slept = sleep.then_some((Kind::Sleep, "nobody sleeps outside of `io`"));
    effect.map(|kind| (kind, why(kind))).into_iter().chain(slept)
}
