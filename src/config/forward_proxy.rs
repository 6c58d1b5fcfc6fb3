//! Outbound proxy settings, from Prometheus' four proxy keys or from the environment.

use super::faults::Faults;
use super::headers::{is_name, is_value};
use super::section::{Section, texts};
use crate::base::secret::Secret;
use crate::credentials::setting::Environment;
use crate::wire::http::forward_proxy::{ForwardProxy, ProxyRules};

/// Prometheus' keys that configure an outbound proxy.
pub const KEYS: &[&str] =
    &["proxy_url", "no_proxy", "proxy_from_environment", "proxy_connect_header"];

/// Reads the outbound proxy settings of an endpoint or an `oauth2` section.
pub fn from_section(section: &Section<'_>, faults: &mut Faults) -> ProxyRules {
    let (url, exceptions) =
        (section.optional("proxy_url", faults), section.optional("no_proxy", faults));
    let (follows_environment, lines) =
        (section.is_true("proxy_from_environment", faults), connect_lines(section, faults));
    if follows_environment && url.is_some() {
        section.fault("proxy_from_environment", "excludes proxy_url: give one of them", faults);
    }
    if exceptions.is_some() && url.is_none() {
        section.fault("no_proxy", "needs proxy_url", faults);
    }
    if !lines.0.is_empty() && url.is_none() && !follows_environment {
        section.fault("proxy_connect_header", "needs proxy_url or proxy_from_environment", faults);
    }
    if follows_environment {
        return of_environment(&section.path("proxy_from_environment"), &lines, faults);
    }
    // The URL may have a password, so no fault shows it.
    let proxy = url.map(|url| ForwardProxy::parse(url.trim(), lines));
    let proxy = proxy.and_then(|it| it.map_err(|why| section.fault("proxy_url", why, faults)).ok());
    ProxyRules { for_http: proxy.clone(), for_https: proxy, exceptions }
}

/// Reads the proxy settings from the environment. Errors are reported for the key at `path`.
pub fn of_environment(path: &str, connect_lines: &Secret, faults: &mut Faults) -> ProxyRules {
    let variables = environment(|name| name.to_ascii_lowercase().ends_with("_proxy"));
    let variable = |name: &str| variables.first(&[name, &name.to_ascii_lowercase()]);
    let [for_http, for_https] = ["HTTP_PROXY", "HTTPS_PROXY"].map(|name| {
        let proxy = ForwardProxy::parse(variable(name)?, connect_lines.clone());
        proxy.map_err(|why| faults.add(path, format_args!("{name} {why}"))).ok()
    });
    ProxyRules {
        for_http,
        for_https,
        exceptions: Some(variable("NO_PROXY").unwrap_or_default().to_owned()),
    }
}

/// Returns the variables of this process that have a wanted name.
pub fn environment(is_wanted: impl Fn(&str) -> bool) -> Environment {
    let texts = std::env::vars_os()
        .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    Environment(
        texts
            .filter(|(name, _)| is_wanted(name))
            .map(|(name, value)| (name, Secret(value)))
            .collect(),
    )
}

/// Formats `proxy_connect_header` as header lines for a `CONNECT` request.
fn connect_lines(section: &Section<'_>, faults: &mut Faults) -> Secret {
    let Some(headers) = section.optional_section("proxy_connect_header", faults) else {
        return Secret(String::new());
    };
    let mut lines = String::new();
    for (name, node) in headers.pairs() {
        let (name, path) = (&name.text, headers.path(&name.text));
        for value in texts(node, &path, faults) {
            match is_name(name) && !name.eq_ignore_ascii_case("host") && is_value(&value) {
                true => lines += &format!("{name}: {value}\r\n"),
                false => faults.add(&path, "is no header that can be set"),
            }
        }
    }
    Secret(lines)
}
