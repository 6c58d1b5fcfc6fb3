//! The manual page and `docs/configuration.md` name exactly the flags, keys, defaults and commands
//! of the program.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::process::Command;

use crate::dist::{highlander, printed, read, root, scratch};

/// Long flags in a text.
fn flags(text: &str) -> BTreeSet<&str> {
    let is_apart = |sign: char| !sign.is_ascii_alphanumeric() && sign != '-';
    let words = text.split(is_apart).filter(|word| word.starts_with("--") && word.len() > 2);
    words.collect()
}

/// Generates the manual page, and returns it as groff shows it. A warning fails the test.
fn manual() -> String {
    let mut script = Command::new(root().join("dist/manual"));
    let output = script.arg(env!("CARGO_BIN_EXE_highlander")).output().expect("bash is there");
    assert!(output.status.success() && output.stderr.is_empty(), "{}", printed(&output));
    let page = scratch("manual").join("highlander.1");
    fs::write(&page, output.stdout).expect("it can be written");
    let output =
        Command::new("groff").args(["-man", "-ww", "-Tascii", "-P-cbou"]).arg(page).output();
    let output = output.expect(".ci/install brings groff");
    assert!(output.status.success() && output.stderr.is_empty(), "{}", printed(&output));
    printed(&output)
}

/// Removes the characters in which the layouts of help and manual differ.
fn without_layout(text: &str) -> String {
    text.replace([' ', '\n', '<', '>', ':'], "")
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs bash and groff")]
fn the_manual_has_each_line_of_help_and_no_other_flag() {
    let (code, help) = highlander(&["--help"]);
    assert_eq!(code, Some(0), "{help}");
    let commands = help.split("Commands:").nth(1).expect("help names the commands");
    let commands = commands.lines().filter_map(|line| line.strip_prefix("  "));
    let commands: Vec<_> = commands
        .filter(|line| !line.starts_with(' '))
        .filter_map(|line| line.split(' ').next())
        .collect();
    assert!(commands.len() >= 2, "{commands:?}");
    let begin = help.find("Listeners:").expect("help names the flags");
    let end = help.find("Commands:").expect("help names the commands");
    let mut helps = help[begin..end].to_owned();
    helps.extend(commands.iter().map(|it| highlander(&[it, "--help"]).1));

    let manual = manual();
    assert!(flags(&helps).len() > 40, "{helps}");
    assert_eq!(flags(&helps), flags(&manual));
    let text = without_layout(&manual);
    for line in helps.lines().filter(|line| !["Arguments:", "Flags:"].contains(line)) {
        assert!(text.contains(&without_layout(line.trim_start_matches("Usage:"))), "{line}");
    }
    for section in ["SIGNALS", "EXIT STATUS", "FILES"] {
        assert!(manual.lines().any(|line| line == section), "{section}");
    }
}

/// Each flag of `--help` with its default, empty if none is named.
pub fn defaults(help: &str) -> BTreeMap<String, String> {
    let options = help.split("Listeners:").nth(1).and_then(|rest| rest.split("Commands:").next());
    let options = options.expect("help names the options").replace("\n  -", "\n\n-");
    let of_option = |option: &str| {
        let words: Vec<&str> = option.split_whitespace().collect();
        let flag = words.iter().find(|word| word.starts_with("--"))?.trim_end_matches(',');
        let text = words.join(" ");
        let default = text.rsplit_once("(default").and_then(|(_, rest)| rest.split(')').next());
        let default = default.unwrap_or_default().trim_start_matches(':').trim();
        Some((flag.to_owned(), default.to_owned()))
    };
    options.split("\n\n").filter_map(of_option).collect()
}

#[test]
fn the_page_has_the_defaults_that_help_names() {
    let defaults = defaults(&highlander(&["--help"]).1);
    assert!(defaults.len() > 40, "only {} flags were read", defaults.len());
    assert_eq!(defaults["--remote-timeout"], "30s");

    let page = read("docs/configuration.md");
    let rows = page.lines().filter(|line| line.starts_with("| `-")).map(|line| {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        let flag = cells[1].split(['`', ' ']).find(|word| word.starts_with("--"));
        let flag = flag.unwrap_or_else(|| panic!("{line}: no long flag"));
        (
            flag.to_owned(),
            (cells[2].trim_matches('`').to_owned(), cells[3].trim_matches('`').to_owned()),
        )
    });
    let rows: BTreeMap<_, _> = rows.collect();
    let expected = defaults.iter().map(|(flag, default)| {
        // Every flag but these is a key too, as a test of the configuration asserts.
        let key = match flag.as_str() {
            "--config" | "--version" | "--help" => String::new(),
            flag => flag[2..].replace('-', "_"),
        };
        (flag.clone(), (key, default.clone()))
    });
    assert_eq!(rows, expected.collect());
}

#[test]
fn the_pages_name_each_flag_of_the_commands() {
    let pages = ["operation", "security", "verify", "kubernetes"];
    let pages = pages.map(|it| read(&format!("docs/{it}.md"))).concat();
    for command in ["ctl", "status", "verify"] {
        let help = highlander(&[command, "--help"]).1;
        let unnamed: Vec<&str> = flags(&help).difference(&flags(&pages)).copied().collect();
        assert_eq!(unnamed, ["--help"], "{command}");
    }
}

#[test]
fn help_is_grouped_and_fits_a_terminal() {
    let help = highlander(&["--help"]).1;
    let group = help.split("\n\n").find(|it| it.starts_with("Limits:")).expect("a group");
    assert!(group.contains("--max-body") && !group.contains("--max-lag"), "{group}");
    for help in [help, highlander(&["ctl", "-h"]).1, highlander(&["help", "verify"]).1] {
        assert!(
            help.lines().count() > 20 && help.lines().all(|it| it.chars().count() <= 80),
            "{help}"
        );
    }
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs bash")]
fn bash_completes_flags_commands_and_acts() {
    let script = highlander(&["completions", "bash"]).1;
    for (typed, expected) in [
        ("--hold-d", "--hold-dir --hold-dir-size"),
        ("--cores 2 ve", "verify"),
        ("verify --replica-u", "--replica-user"),
        ("ctl un", "unpin"),
        ("--config ve", ""),
    ] {
        let last = typed.split(' ').count();
        let line = format!(
            "{script}COMP_WORDS=(highlander {typed}) COMP_CWORD={last}; _highlander; echo ${{COMPREPLY[@]}}"
        );
        let output =
            Command::new("bash").args(["-c", &line]).output().expect("each Debian has bash");
        assert_eq!(printed(&output).trim(), expected, "{typed}");
    }
    assert_eq!(highlander(&["completions", "csh"]).0, Some(2));
}
