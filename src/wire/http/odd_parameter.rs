//! Finds a `highlander_*` parameter that is plainly not what its author meant.
//!
//! The request is served regardless: a 400 would make its sender drop it.

use crate::base::text::shortened;
use crate::wire::http::head::query_pairs;

const NAMES: [&str; 3] = ["highlander_weight", "highlander_group", "highlander_source"];
/// The beginnings of variables in shells, Kubernetes, Helm and vmagent.
const PLACEHOLDERS: [&str; 3] = ["$", "{{", "%{"];
/// Enough of a parameter to recognise it.
const QUOTED_BYTES_MAX: usize = 80;

/// Describes the first odd parameter of a request's target.
pub fn find(target: &[u8]) -> Option<String> {
    let mut first_values = [const { None }; NAMES.len()];
    query_pairs(target).find_map(|(name, value)| {
        let [name, value] = [name, value].map(|it| String::from_utf8_lossy(&it).into_owned());
        let quoted = |text: &str| shortened(text, QUOTED_BYTES_MAX).escape_debug().to_string();
        let why = match NAMES.iter().position(|it| *it == name) {
            _ if NAMES.iter().any(|it| value.contains(&format!("{it}="))) => {
                "has a further parameter in its value: join them with '&'".into()
            }
            None if name.to_lowercase().contains("highlander") => {
                format!("is none of {}, and is ignored", NAMES.join(", "))
            }
            None => return None,
            Some(_) if PLACEHOLDERS.iter().any(|it| value.contains(it)) => {
                format!("is '{}', a variable that was not expanded", quoted(&value))
            }
            Some(at) if *first_values[at].get_or_insert(value.clone()) != value => {
                "is given twice, so the first value is used".into()
            }
            Some(_) => return None,
        };
        Some(format!("'{}' {why}", quoted(&name)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slips_are_named_and_other_parameters_are_not() {
        for (query, part) in [
            ("highlander_wieght=5", "is none of"),
            ("Highlander-Weight=5", "is none of"),
            ("db=a&amp;highlander_weight=5", "is none of"),
            ("highlander_source=$(POD_NAME)", "expanded"),
            ("highlander_group=%7B%7B.name%7D%7D", "expanded"),
            ("highlander_source=a?highlander_weight=5", "join them"),
            ("highlander_group=a&highlander_group=b", "given twice"),
        ] {
            assert!(
                find(format!("/w?{query}").as_bytes()).is_some_and(|it| it.contains(part)),
                "{query}"
            );
        }
        assert_eq!(find(b"/highlander?db=$x&highlander_group=highlander_a&highlander_weight=1&highlander_weight=1"), None);
    }

    #[test]
    fn the_value_of_a_foreign_parameter_is_never_shown() {
        assert!(
            find(b"/w?token=secret?highlander_weight=5").is_some_and(|it| !it.contains("secret"))
        );
    }
}
