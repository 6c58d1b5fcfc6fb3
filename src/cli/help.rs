//! The text of `--help`: flags in groups, wrapped for a terminal of 80 columns.

use argh::{CommandInfoWithArgs, FlagInfo, FlagInfoKind, Optionality};

use crate::config::settings::{SETTINGS, Setting};

const COLUMNS: usize = 80;
/// Explanations begin at this column.
const INDENT: usize = 30;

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
    for group in SETTINGS.chunk_by(|one, next| one.group == next.group) {
        out += &format!("\n{}:\n", group[0].group);
        let is_in_group = |flag: &&FlagInfo| group.iter().any(|it| it.flag == flag.long);
        program.flags.iter().filter(is_in_group).for_each(|flag| out += &flag_entry(flag));
    }
    // `--help` and `--version` are no settings, and end the last group.
    program.flags[SETTINGS.len()..].iter().for_each(|flag| out += &flag_entry(flag));
    out += "\nCommands:\n";
    program
        .commands
        .iter()
        .for_each(|it| out += &entry(it.name, first_sentence(it.command.description)));
    out + "\nEach command has a --help of its own.\n"
}

/// Describes a setting as a flag. Call it once for each setting: the description is never freed.
pub fn flag_of(setting: &'static Setting) -> FlagInfo<'static> {
    let mut description = without_markdown(setting.meaning);
    if setting.is_repeatable() {
        description += "; repeatable";
    }
    if let Some(default) = &setting.default {
        description += &format!(" (default {default})");
    }
    FlagInfo {
        kind: setting
            .argument
            .map_or(FlagInfoKind::Switch, |arg_name| FlagInfoKind::Option { arg_name }),
        long: &setting.flag,
        short: setting.short,
        description: description.leak(),
        ..FlagInfo::default()
    }
}

/// Removes backticks, and turns `[text](target)` into `text`.
fn without_markdown(text: &str) -> String {
    let mut text = text.replace('`', "");
    while let Some((before, after)) = text.split_once("](")
        && let Some((before, link)) = before.rsplit_once('[')
        && let Some((_, after)) = after.split_once(')')
    {
        text = [before, link, after].concat();
    }
    text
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
