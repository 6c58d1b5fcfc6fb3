//! The text of `--help`: flags in groups, wrapped for a terminal of 80 columns.

use argh::{CommandInfoWithArgs, FlagInfo, FlagInfoKind, Optionality};

const COLUMNS: usize = 80;
/// Explanations begin at this column.
const INDENT: usize = 30;

/// The headings in `--help`, each with the prefixes of its flags. A flag goes under the first
/// match.
const GROUPS: [(&str, &[&str]); 7] = [
    ("Listeners", &["--config", "--listen", "--allow-", "--web-config", "--admin"]),
    ("Endpoint", &["--remote", "--instance-id"]),
    ("Sources", &["--source-", "--replica-", "--group-", "--tenant-", "--trust"]),
    (
        "Failover and filling in",
        &[
            "--health-",
            "--merge",
            "--hold-",
            "--max-lag",
            "--min-",
            "--state",
            "--gap-",
            "--failback-",
        ],
    ),
    ("Limits", &["--max-"]),
    ("Cluster", &["--cluster-"]),
    ("Process", &["--"]),
];

/// Returns the help of the program, or of the command that `args` name.
pub fn help(program: &CommandInfoWithArgs, args: &[&str]) -> String {
    let command = args.iter().find_map(|arg| program.commands.iter().find(|it| it.name == *arg));
    let Some(command) = command.map(|it| &it.command) else { return program_help(program) };
    let mut out = format!("Usage: highlander {} [flags]", command.name);
    for it in command.positionals {
        let is_required = it.optionality == Optionality::Required;
        out += &if is_required { format!(" <{}>", it.name) } else { format!(" [<{}>]", it.name) };
    }
    out += &format!("\n\n{}\n", wrapped(command.description, 0));
    if !command.positionals.is_empty() {
        out += "\nArguments:\n";
    }
    command.positionals.iter().for_each(|it| out += &entry(it.name, it.description));
    out += "\nFlags:\n";
    command.flags.iter().for_each(|flag| out += &flag_entry(flag));
    out
}

fn program_help(program: &CommandInfoWithArgs) -> String {
    let mut out =
        format!("Usage: highlander [flags] [<command>]\n\n{}\n", wrapped(program.description, 0));
    let group_of = |flag: &FlagInfo| {
        GROUPS.iter().position(|it| it.1.iter().any(|it| flag.long.starts_with(it)))
    };
    for (place, (title, _)) in GROUPS.iter().enumerate() {
        out += &format!("\n{title}:\n");
        let flags = program.flags.iter().filter(|flag| group_of(flag) == Some(place));
        flags.for_each(|flag| out += &flag_entry(flag));
    }
    out += "\nCommands:\n";
    program
        .commands
        .iter()
        .for_each(|it| out += &entry(it.name, first_sentence(it.command.description)));
    out + "\nEach command has a --help of its own.\n"
}

/// Returns the beginning of a description, up to its first full stop, colon or bracket.
pub fn first_sentence(text: &str) -> &str {
    let ends = [". ", ": ", "; ", " (default"].into_iter().filter_map(|end| text.find(end));
    text[..ends.min().unwrap_or(text.len())].trim_end_matches('.')
}

fn flag_entry(flag: &FlagInfo) -> String {
    let short = flag.short.or((flag.long == "--help").then_some('h'));
    let name = short.map(|short| format!("-{short}, ")).unwrap_or_default() + flag.long;
    match flag.kind {
        FlagInfoKind::Switch => entry(&name, flag.description),
        FlagInfoKind::Option { arg_name } => {
            entry(&format!("{name} <{arg_name}>"), flag.description)
        }
    }
}

/// Formats one entry of `--help`: a name, and its wrapped description in the second column.
fn entry(name: &str, description: &str) -> String {
    let (width, text) = (INDENT - 2, wrapped(description, INDENT));
    match name.len() + 2 <= width {
        true => format!("  {name:width$}{text}\n"),
        false => format!("  {name}\n{:INDENT$}{text}\n", ""),
    }
}

/// Wraps a text that begins at the column `indent`.
fn wrapped(text: &str, indent: usize) -> String {
    let (mut out, mut column) = (String::new(), indent);
    for word in text.split_whitespace() {
        if column > indent && column + 1 + word.len() > COLUMNS {
            (out, column) = (format!("{out}\n{:indent$}", ""), indent);
        } else if column > indent {
            (out, column) = (out + " ", column + 1);
        }
        (out, column) = (out + word, column + word.len());
    }
    out
}
