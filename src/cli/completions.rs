//! Completions for shells, made from the same description of the flags as the help.

use argh::{CommandInfoWithArgs, FlagInfo, FlagInfoKind};

use super::help::first_sentence;

/// The actions of `highlander ctl`, for completion.
const ACTS: &str = "promote pin unpin drain handover reload skip acknowledge retire status explain";
const SHELLS: &str = "bash fish zsh";

/// Returns the completion script for a shell, or `None` if the shell is unknown.
pub fn script(shell: &str, program: &CommandInfoWithArgs) -> Option<String> {
    match shell {
        "bash" => Some(bash(program)),
        "fish" => Some(fish(program)),
        "zsh" => Some(zsh(program)),
        _ => None,
    }
}

/// Returns the words that may follow a command.
fn words_after(command: &str) -> &'static str {
    match command {
        "ctl" => ACTS,
        "completions" => SHELLS,
        _ => "",
    }
}

fn command_names(program: &CommandInfoWithArgs) -> String {
    Vec::from_iter(program.commands.iter().map(|it| it.name)).join(" ")
}

/// Returns a flag's description without the characters that are special to a shell.
fn hint(flag: &FlagInfo) -> String {
    first_sentence(flag.description).replace(['\'', '[', ']', '\\', ':'], "")
}

fn takes_value(flag: &FlagInfo) -> bool {
    flag.kind != FlagInfoKind::Switch
}

fn bash(program: &CommandInfoWithArgs) -> String {
    let names = |flags: &[FlagInfo]| Vec::from_iter(flags.iter().map(|it| it.long)).join(" ");
    let arms = program.commands.iter().map(|it| {
        format!(
            "        {}) words='{} {}'; break ;;\n",
            it.name,
            words_after(it.name),
            names(it.command.flags)
        )
    });
    let all = program.flags.iter().chain(program.commands.iter().flat_map(|it| it.command.flags));
    let with_value = Vec::from_iter(all.filter(|it| takes_value(it)).map(|it| it.long)).join(" | ");
    format!(
        "_highlander() {{\n    local word words='{} {}'\n    \
         for word in \"${{COMP_WORDS[@]:1:COMP_CWORD-1}}\"; do\n        case $word in\n{}        esac\n    done\n    \
         case ${{COMP_WORDS[COMP_CWORD - 1]}} in check | {with_value}) return ;; esac\n    \
         mapfile -t COMPREPLY < <(compgen -W \"$words\" -- \"${{COMP_WORDS[COMP_CWORD]}}\")\n}}\n\
         complete -o default -F _highlander highlander",
        command_names(program),
        names(program.flags),
        arms.collect::<String>()
    )
}

fn fish(program: &CommandInfoWithArgs) -> String {
    let lines = |condition: &str, flags: &[FlagInfo], words: &str| {
        let begin = format!("complete -c highlander -n '{condition}'");
        let flag = |it: &FlagInfo| {
            let value = if takes_value(it) { " -r" } else { "" };
            format!("{begin} -l {}{value} -d '{}'\n", &it.long[2..], hint(it))
        };
        let words = (!words.is_empty()).then(|| format!("{begin} -f -a '{words}'\n"));
        flags.iter().map(flag).chain(words).collect::<String>()
    };
    let commands = program.commands.iter().map(|it| {
        lines(
            &format!("__fish_seen_subcommand_from {}", it.name),
            it.command.flags,
            words_after(it.name),
        )
    });
    let names = command_names(program);
    lines(&format!("not __fish_seen_subcommand_from {names}"), program.flags, &names)
        + &commands.collect::<String>()
}

fn zsh(program: &CommandInfoWithArgs) -> String {
    let specs = |flags: &[FlagInfo]| {
        let spec = |it: &FlagInfo| {
            let value = if takes_value(it) { ":value:_files" } else { "" };
            format!(" \\\n    '*{}[{}]{value}'", it.long, hint(it))
        };
        flags.iter().map(spec).collect::<String>()
    };
    let arms = program.commands.iter().map(|it| {
        let word = match words_after(it.name) {
            "" => "_files".to_owned(),
            words => format!("({words})"),
        };
        format!("{}) _arguments '*:word:{word}'{} ;;\n", it.name, specs(it.command.flags))
    });
    format!(
        "#compdef highlander\nlocal context state state_descr line\ntypeset -A opt_args\n\
         _arguments '1:command:({})' '*::argument:->command'{}\n\
         [[ $state == command ]] || return\ncase $words[1] in\n{}esac",
        command_names(program),
        specs(program.flags),
        arms.collect::<String>()
    )
}
