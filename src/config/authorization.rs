//! The `Authorization` header for an endpoint.

use super::faults::Faults;
use super::named_files::{NamedFiles, read_password};
use super::section::{RefusedKey, Section};
use super::settings::Settings;
use crate::credentials::secret_source::HeaderSource;

/// Prometheus' keys under `basic_auth` that are not supported, with their error messages.
const REFUSED_BASIC: &[RefusedKey] = &[
    ("username_ref", "is not supported: use username"),
    ("password_ref", "is not supported: use password_file"),
];
/// Prometheus' keys under `authorization` that are not supported, with their error messages.
const REFUSED_OTHER: &[RefusedKey] =
    &[("credentials_ref", "is not supported: use credentials_file")];

const BEARER_KEYS: [&str; 2] = ["bearer_token", "bearer_token_file"];

/// Returns the `Authorization` value for `--remote-user` and its password.
pub fn from_flags(settings: &Settings, faults: &mut Faults) -> Option<HeaderSource> {
    let password = match (&settings.remote_password, &settings.remote_password_file) {
        (Some(_), Some(_)) => {
            faults.add("--remote-password", "excludes --remote-password-file: give one of them");
            return None;
        }
        (Some(password), None) => {
            if !faults.is_in_file("--remote-password") {
                faults.warn(
                    "--remote-password is visible to everyone who may run ps: \
                     use --remote-password-file",
                );
            }
            Some(password.0.as_str().into())
        }
        (None, Some(file)) => Some(read_password("--remote-password-file", file, faults)?),
        (None, None) => None,
    };
    match (&settings.remote_user, password) {
        (None, None) => None,
        (None, Some(_)) => {
            let flag = match settings.remote_password {
                Some(_) => "--remote-password",
                None => "--remote-password-file",
            };
            faults.add(flag, "needs --remote-user");
            None
        }
        (Some(user), _) if user.contains(':') => {
            faults.add("--remote-user", COLON);
            None
        }
        (Some(user), password) => {
            Some(HeaderSource::Basic([user.as_str().into(), password.unwrap_or("".into())]))
        }
    }
}

/// Returns the `Authorization` value for an endpoint's `basic_auth`, `authorization` or bearer
/// token.
pub fn from_section(
    section: &Section<'_>,
    named: &NamedFiles,
    faults: &mut Faults,
) -> Option<HeaderSource> {
    let basic = section.section("basic_auth", faults);
    let basic = basic.map(|basic| of_basic_auth(&basic, named, faults));
    let other = section.section("authorization", faults);
    let other = other.map(|other| of_authorization(&other, named, faults));
    if basic.is_some() && other.is_some() {
        section.fault("authorization", "excludes basic_auth: give one of them", faults);
    }
    // Prometheus treats an empty token as unset.
    let key = BEARER_KEYS.into_iter().find(|key| section.has(key));
    if let Some(key) = key.filter(|_| basic.is_some() || other.is_some()) {
        section.fault(key, "excludes basic_auth and authorization: give one of them", faults);
    }
    basic.or(other).unwrap_or_else(|| of_bearer_token(section, key?, named, faults))
}

/// Returns the `Authorization` value for `bearer_token` or `bearer_token_file`.
fn of_bearer_token(
    section: &Section<'_>,
    key: &str,
    named: &NamedFiles,
    faults: &mut Faults,
) -> Option<HeaderSource> {
    let token = named.secret(section, BEARER_KEYS, faults)?;
    if !super::headers::is_value(token.text()) {
        section.fault(key, "contains characters that are not allowed in a header", faults);
    }
    Some(HeaderSource::Prefixed("Bearer ".into(), [token]))
}

/// Returns the `Authorization` value for a `basic_auth` section.
fn of_basic_auth(
    section: &Section<'_>,
    named: &NamedFiles,
    faults: &mut Faults,
) -> Option<HeaderSource> {
    section.reject_unknown_keys(
        &["username", "username_file", "password", "password_file"],
        REFUSED_BASIC,
        faults,
    );
    let password = named.secret(section, ["password", "password_file"], faults);
    if section.node("username").is_none() && section.node("username_file").is_none() {
        section.fault("username", "is missing: write '' for an empty one", faults);
    }
    let user = named.secret(section, ["username", "username_file"], faults)?;
    if user.text().contains(':') {
        section.fault("username", COLON, faults);
    }
    Some(HeaderSource::Basic([user, password.unwrap_or("".into())]))
}

/// Returns the `Authorization` value for an `authorization` section.
fn of_authorization(
    section: &Section<'_>,
    named: &NamedFiles,
    faults: &mut Faults,
) -> Option<HeaderSource> {
    section.reject_unknown_keys(
        &["type", "credentials", "credentials_file"],
        REFUSED_OTHER,
        faults,
    );
    let kind = match section.node("type") {
        Some(_) => section.text("type", faults)?,
        None => "Bearer".to_owned(),
    };
    let kind = kind.trim();
    if kind.eq_ignore_ascii_case("basic") {
        section.fault("type", "is basic: use basic_auth", faults);
    } else if !super::headers::is_name(kind) {
        section.fault("type", "is not a single word such as Bearer", faults);
    }
    let is_missing = ["credentials", "credentials_file"].map(|key| section.node(key).is_none());
    if is_missing == [true, true] {
        section.fault("credentials", "is missing, and credentials_file too", faults);
    }
    let key = if is_missing[0] { "credentials_file" } else { "credentials" };
    let credentials = named.secret(section, ["credentials", "credentials_file"], faults)?;
    if !super::headers::is_value(credentials.text()) {
        // The value is a secret, so the fault does not show it.
        section.fault(
            key,
            "is empty, or contains characters that are not allowed in a header",
            faults,
        );
    }
    Some(HeaderSource::Prefixed(format!("{kind} "), [credentials]))
}

/// Error message for a user name that contains a colon.
const COLON: &str = "contains a colon, which basic auth does not allow";
