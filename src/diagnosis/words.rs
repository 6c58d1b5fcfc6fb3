//! Names groups and replicas within a sentence.

use crate::election::source::GroupName;
use crate::incidents::finding;

/// Follows "replica" where a group's name stands for its first seat alone.
pub const OF_FIRST_SHARD: &str = " of the first shard";

pub fn describe_group(GroupName { tenant, group }: &GroupName) -> String {
    finding::describe_group(&String::from_utf8_lossy(tenant), &String::from_utf8_lossy(group))
}

/// Names the first two replicas, and the number of the others.
pub fn describe_replicas<'n>(names: impl IntoIterator<Item = &'n str>) -> String {
    let mut names = Vec::from_iter(names);
    names.sort_unstable();
    // Sources identified by their connection may have the same name.
    names.dedup();
    let quoted = |name: &str| format!("'{}'", name.escape_debug());
    match names[..] {
        [] => "no replica".into(),
        [one] => format!("replica {}", quoted(one)),
        [one, other] => format!("replicas {} and {}", quoted(one), quoted(other)),
        [one, other, ref more @ ..] => {
            format!("replicas {}, {} and {} more", quoted(one), quoted(other), more.len())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_is_no_text_is_shown_all_the_same() {
        let group = GroupName { tenant: Box::default(), group: (*b"a\xff\n").into() };
        assert_eq!(describe_group(&group), "group 'a\u{fffd}\\n'");
    }
}
