//! Command lines that the status offers to operators.
//!
//! A finding names only the action. Each command then gets the flags that reach its node: without them
//! it would steer whichever node has the default address.

use crate::base::text::shell_word;
use crate::election::source::GroupName;
use crate::incidents::finding::{Finding, Reach};

/// Returns the command line for an action on a group.
pub fn ctl_command(action: &str, GroupName { tenant, group }: &GroupName) -> String {
    let word = |name: &[u8]| shell_word(&String::from_utf8_lossy(name));
    let tenant = (!tenant.is_empty()).then(|| format!(" --tenant {}", word(tenant)));
    format!("highlander ctl {action} --group {}{}", word(group), tenant.unwrap_or_default())
}

/// Completes a finding's command. A node without an admin listener takes none.
pub(super) fn address(found: &mut Finding, reach: Option<&Reach>) {
    let Some(action) = found.command.take() else { return };
    match reach {
        Some(reach) => {
            (found.command, found.reach) = (Some(action + &reach.flags()), Some(reach.clone()))
        }
        // The remedy's last sentence leads up to the command.
        None => found.remedy.truncate(found.remedy.rfind(". ").map_or(0, |at| at + 1)),
    }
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
