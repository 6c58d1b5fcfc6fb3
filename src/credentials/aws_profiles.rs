//! The profiles of AWS' shared files, `config` and `credentials`.

use std::collections::BTreeMap;

/// The keys and values of one profile in AWS' shared files.
pub type Profile = BTreeMap<String, String>;

/// AWS profiles by name. The values may be secrets, so there is no `Debug`.
#[derive(Default)]
pub struct Profiles(BTreeMap<String, Profile>);

impl Profiles {
    /// Reads the texts of both files. `credentials` wins.
    pub fn of(config: &str, credentials: &str) -> Profiles {
        let mut all = Profiles::default();
        all.add(config, |it| it.strip_prefix("profile ").or((it == "default").then_some(it)));
        all.add(credentials, |it| Some(it));
        all
    }

    pub fn find(&self, name: &str) -> Option<&Profile> {
        self.0.get(name)
    }

    /// Merges in the profiles of an INI file. `name_of` maps a section title to its profile name.
    fn add(&mut self, text: &str, name_of: fn(&str) -> Option<&str>) {
        let (mut name, mut is_nested) = (None, false);
        for raw in text.lines() {
            let ends = [" #", " ;", "\t#", "\t;"].into_iter().filter_map(|it| raw.find(it));
            let line = raw[..ends.min().unwrap_or(raw.len())].trim();
            if let Some(section) = line.strip_circumfix('[', ']') {
                (name, is_nested) = (name_of(section.trim()).map(str::trim), false);
                name.inspect(|name| _ = self.0.entry((*name).to_owned()).or_default());
            } else if let Some((name, (key, value))) = name.zip(line.split_once('='))
                && !line.starts_with(['#', ';'])
                && !(is_nested && raw.starts_with([' ', '\t']))
            {
                let value = value.trim().trim_matches('"');
                // A key without a value begins an indented block for one service, which is skipped.
                is_nested = value.is_empty();
                let entry =
                    (!is_nested).then(|| (key.trim().to_ascii_lowercase(), value.to_owned()));
                self.0.entry(name.to_owned()).or_default().extend(entry);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_files_make_one_profile_and_settings_of_a_service_are_left_out() {
        let config = "[default]\nregion = a # far\ns3 =\n  region = b\n; region = c\n\
                      [profile  p ]\r\nRole_ARN=r\r\nk = old\n[sso-session p]\nx = 1\n";
        let all = Profiles::of(config, "[p]\n  k = a=b\n");
        let of = |name| all.find(name).map(|it| format!("{it:?}"));
        assert_eq!(of("default").as_deref(), Some(r#"{"region": "a"}"#));
        assert_eq!(of("p").as_deref(), Some(r#"{"k": "a=b", "role_arn": "r"}"#));
    }
}
