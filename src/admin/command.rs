//! Command lines that the status offers to operators.

use crate::admin::state::lossy_text;
use crate::election::source::GroupName;

/// Returns the command line for an action on a group.
pub fn ctl_command(action: &str, GroupName { tenant, group }: &GroupName) -> String {
    let tenant =
        (!tenant.is_empty()).then(|| format!(" --tenant {}", shell_word(&lossy_text(tenant))));
    format!(
        "highlander ctl {action} --group {}{}",
        shell_word(&lossy_text(group)),
        tenant.unwrap_or_default()
    )
}

/// Quotes a name for a shell. Senders choose the names, and operators paste the command.
pub fn shell_word(name: &str) -> String {
    if !name.is_empty()
        && name.chars().all(|it| it.is_ascii_alphanumeric() || "-_.,:/+".contains(it))
    {
        return name.into();
    }
    // In fish a backslash escapes even within single quotes.
    let quoted = |sign: char| match sign {
        '\'' | '\\' => format!("'\\{sign}'"),
        _ => sign.into(),
    };
    format!("'{}'", name.chars().map(quoted).collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_names_in_a_command_stay_one_word_each() {
        assert_eq!(ctl_command("skip", &GroupName::default()), "highlander ctl skip --group ''");
        let name = GroupName { tenant: (*b"a b").into(), group: (*br"it's $x\").into() };
        assert_eq!(
            ctl_command("skip", &name),
            r"highlander ctl skip --group 'it'\''s $x'\\'' --tenant 'a b'"
        );
    }
}
