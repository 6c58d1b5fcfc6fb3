//! A command line as people type it, brought into the form that the parser reads.
//!
//! Prometheus and Kubernetes write `--flag=value`, Go programs `-flag value`, and word processors
//! turn two hyphens into a dash. Each of these has one meaning. Messages never show a value, which
//! may be a secret.

use argh::{CommandInfoWithArgs, FlagInfo, FlagInfoKind};

use crate::base::word::{nearest, parse_bool};

/// Command-line arguments, normalized to the spelling that the parser expects.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct PlainArgs {
    pub args: Vec<String>,
    /// Switches that were set to `false`, by their long names.
    pub switched_off: Vec<&'static str>,
}

/// Hyphens and the dashes that word processors make of them.
const DASHES: [char; 3] = ['-', '\u{2013}', '\u{2014}'];

/// Prometheus' flags and our equivalents. Where there are two, the error asks the user to choose.
const PROMETHEUS_FLAG_EQUIVALENTS: [(&str, &[&str]); 3] = [
    ("config-file", &["--config"]),
    ("web-config-file", &["--web-config", "--admin-web-config"]),
    ("web-listen-address", &["--listen", "--admin"]),
];

/// Normalizes the accepted spellings of flags for the parser. On failure, returns the error
/// message.
pub fn plain_args(typed: &[String], program: &CommandInfoWithArgs) -> Result<PlainArgs, String> {
    let mut flags = program.flags;
    let mut plain = PlainArgs::default();
    let mut rest = typed.iter().peekable();
    while let Some(arg) = rest.next() {
        if arg == "--" {
            plain.args.push(arg.clone());
            plain.args.extend(rest.cloned());
            break;
        }
        let Some(flag) = TypedFlag::read(arg) else {
            let command = program.commands.iter().find(|command| command.name == arg);
            let is_first = std::ptr::eq(flags, program.flags);
            match command.filter(|_| is_first) {
                Some(command) => flags = command.command.flags,
                None if is_first && arg == "version" => {
                    plain.args.push("--version".to_owned());
                    continue;
                }
                None => {}
            }
            plain.args.push(arg.clone());
            continue;
        };
        match flag.find(flags)? {
            FlagMatch::Flag(info, name) if info.kind == FlagInfoKind::Switch => {
                // `--flag true` is one setting too.
                let next = rest.next_if(|next| {
                    flag.value.is_none() && matches!(next.to_lowercase().as_str(), "true" | "false")
                });
                match flag.value.or(next.map(String::as_str)).map(parse_bool) {
                    None | Some(Some(true)) => plain.args.push(name),
                    Some(Some(false)) => plain.switched_off.push(info.long),
                    Some(None) => return Err(format!("{name} can be true or false")),
                }
            }
            FlagMatch::Flag(_, name) => {
                plain.args.push(name);
                plain.args.extend(flag.value.map(str::to_owned).or_else(|| rest.next().cloned()));
            }
            FlagMatch::Glued(name, value) => plain.args.extend([name, value]),
            FlagMatch::SwitchedOff(long) => plain.switched_off.push(long),
            FlagMatch::Nothing => {
                // Leave an unknown flag to the parser to report, without its `=value`, which may be
                // a secret.
                plain.args.push(flag.shown().to_owned());
                plain.args.extend(rest.cloned());
                break;
            }
        }
    }
    Ok(plain)
}

/// A flag as the user has typed it, split into name and value.
struct TypedFlag<'t> {
    typed: &'t str,
    /// Without dashes and value.
    name: &'t str,
    /// The text behind a `=`.
    value: Option<&'t str>,
}

/// The result of looking a typed flag up among the known ones.
enum FlagMatch {
    /// The flag, and the name under which the parser gets it.
    Flag(&'static FlagInfo<'static>, String),
    /// A short flag with its value behind it, such as `-e5s`.
    Glued(String, String),
    /// `--no-` before a switch.
    SwitchedOff(&'static str),
    Nothing,
}

impl FlagMatch {
    fn of(flag: &'static FlagInfo<'static>) -> FlagMatch {
        FlagMatch::Flag(flag, flag.long.to_owned())
    }
}

impl<'t> TypedFlag<'t> {
    /// Splits an argument into name and value. Returns `None` if it is not a flag.
    fn read(typed: &'t str) -> Option<TypedFlag<'t>> {
        let behind = typed.trim_start_matches(DASHES);
        if behind.len() == typed.len() || behind.is_empty() {
            return None;
        }
        let (name, value) = match behind.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (behind, None),
        };
        Some(TypedFlag { typed, name, value })
    }

    /// The flag without its value.
    fn shown(&self) -> &'t str {
        self.typed.split('=').next().unwrap_or_default()
    }

    fn find(&self, flags: &'static [FlagInfo<'static>]) -> Result<FlagMatch, String> {
        let long =
            |name: &str| flags.iter().find(|flag| flag.long.strip_prefix("--") == Some(name));
        let mut signs = self.name.chars();
        let first = signs.next().unwrap_or_default();
        let short = flags.iter().find(|flag| flag.short == Some(first));
        if signs.as_str().is_empty() {
            return match (short, first) {
                (Some(flag), _) => Ok(FlagMatch::Flag(flag, format!("-{first}"))),
                (None, 'h') => Ok(long("help").map_or(FlagMatch::Nothing, FlagMatch::of)),
                (None, 'v') if long("version").is_some() => {
                    Err("-v can be --version or --log-level debug: write the one you mean".into())
                }
                (None, _) => Ok(FlagMatch::Nothing),
            };
        }
        let name = self.name.to_lowercase().replace(['_', '.'], "-");
        if let Some(flag) = long(&name) {
            return Ok(FlagMatch::of(flag));
        }
        let switch = name.strip_prefix("no-").and_then(long);
        if let Some(flag) = switch.filter(|flag| flag.kind == FlagInfoKind::Switch) {
            return Ok(FlagMatch::SwitchedOff(flag.long));
        }
        let of_prometheus = PROMETHEUS_FLAG_EQUIVALENTS.iter().find(|(theirs, _)| *theirs == name);
        match of_prometheus.map(|(_, ours)| *ours) {
            Some([ours]) => return Ok(long(&ours[2..]).map_or(FlagMatch::Nothing, FlagMatch::of)),
            Some(ours) if long(&ours[0][2..]).is_some() => {
                let ours = ours.join(" or ");
                return Err(format!("{} can be {ours}: write the one you mean", self.shown()));
            }
            Some(_) | None => {}
        }
        let is_short = !self.typed.starts_with("--") && self.typed.starts_with('-');
        match short.filter(|flag| is_short && flag.kind != FlagInfoKind::Switch) {
            // Letters after a short flag are ambiguous: its value, or a misspelt long name.
            Some(_) if signs.as_str().starts_with(char::is_alphabetic) => Err(format!(
                "-{first}*** can be -{first} with its value, which needs a space before it, or a \
                 long name, which needs two hyphens"
            )),
            Some(_) => {
                let value = self.typed[1 + first.len_utf8()..].to_owned();
                Ok(FlagMatch::Glued(format!("-{first}"), value))
            }
            None => Ok(FlagMatch::Nothing),
        }
    }
}

/// Returns advice on a flag that the `command`, or else the program itself, does not know.
pub fn advice_on_flag(
    typed: &str,
    command: Option<&str>,
    program: &CommandInfoWithArgs,
) -> Option<String> {
    let plain = typed.to_lowercase().replace(['_', '.'], "-");
    let own = program.commands.iter().find(|it| Some(it.name) == command);
    let known =
        Vec::from_iter(own.map_or(program.flags, |it| it.command.flags).iter().map(|it| it.long));
    let has = |flags: &[FlagInfo<'_>]| flags.iter().any(|it| it.long == plain);
    let owners = Vec::from_iter(
        program.commands.iter().filter(|it| has(it.command.flags)).map(|it| it.name),
    );
    match own {
        _ if !owners.is_empty() => {
            Some(format!("use it as in: highlander {} {plain}", owners.join("|")))
        }
        Some(own) if has(program.flags) => {
            Some(format!("put it first, as in: highlander {plain} ... {}", own.name))
        }
        _ => nearest(&plain, &known)
            .filter(|_| typed.len() > 4)
            .map(|near| format!("did you mean {near}?")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::program;

    fn plain(line: &str) -> Result<PlainArgs, String> {
        let typed: Vec<String> = line.split(' ').map(str::to_owned).collect();
        plain_args(&typed, &program())
    }

    #[test]
    fn every_spelling_of_one_meaning_is_the_parsers() {
        let cases = [
            ("--cores=2 --remote=http://a/?k=v", "--cores 2 --remote http://a/?k=v"),
            ("-r=http://a -e5s -l:9091", "-r http://a -e 5s -l :9091"),
            ("--log_level INFO --log.format=json", "--log-level INFO --log-format json"),
            ("-log-level info -listen=:1", "--log-level info --listen :1"),
            ("\u{2014}listen :1 \u{2013}cores=2", "--listen :1 --cores 2"),
            ("--config.file=a.yml", "--config a.yml"),
            ("--cluster-insecure=yes", "--cluster-insecure"),
            ("--cluster-insecure true -V", "--cluster-insecure -V"),
            ("version", "--version"),
            ("-h", "--help"),
            // A value is never touched.
            ("-p --a=b -u -h --cores", "-p --a=b -u -h --cores"),
            ("ctl pin --no-wait -h --source=a", "ctl pin --no-wait --help --source a"),
            ("ctl --source -- -- --a=b", "ctl --source -- -- --a=b"),
            ("status version", "status version"),
        ];
        for (typed, expected) in cases {
            let args = plain(typed).map(|plain| plain.args.join(" "));
            assert_eq!(args.as_deref(), Ok(expected), "{typed}");
        }
    }

    #[test]
    fn a_switch_can_be_turned_off() {
        for typed in
            ["--cluster-insecure=false", "--no-cluster-insecure", "--cluster-insecure FALSE"]
        {
            let expected = PlainArgs { args: Vec::new(), switched_off: vec!["--cluster-insecure"] };
            assert_eq!(plain(typed), Ok(expected), "{typed}");
        }
    }

    #[test]
    fn two_meanings_are_both_reported_and_no_value_is() {
        let cases = [
            ("-v", "-v can be --version or --log-level debug"),
            ("--web.listen-address=geheim", "--web.listen-address can be --listen or --admin"),
            ("--web.config.file=geheim", "--web.config.file can be --web-config or --admin-web-"),
            ("-pgeheim", "-p*** can be -p with its value"),
            ("-password=geheim", "-p*** can be -p with its value"),
            ("--cluster-insecure=geheim", "--cluster-insecure can be true or false"),
        ];
        for (typed, expected) in cases {
            let error = plain(typed).expect_err(typed);
            assert!(error.starts_with(expected) && !error.contains("geheim"), "{typed}: {error}");
        }
    }

    #[test]
    fn advice_names_a_flag_of_the_command_or_the_command_of_the_flag() {
        let advice = |typed, command| advice_on_flag(typed, command, &program());
        let cases = [
            ("--lisen", None, Some("did you mean --listen?")),
            ("--nonsense", None, None),
            ("--jsn", Some("status"), Some("did you mean --json?")),
            ("--jsn", Some("check"), None),
            ("--json", Some("ctl"), Some("use it as in: highlander status|verify|repair --json")),
            ("--cores", Some("check"), Some("put it first, as in: highlander --cores ... check")),
        ];
        for (typed, command, expected) in cases {
            assert_eq!(advice(typed, command).as_deref(), expected, "{typed}");
        }
    }
}
