//! OAuth 2 with client credentials.
//!
//! Issuers differ in where they want the client's secret. As in Prometheus, it goes in the header first, and in
//! the form if that fails; the way that works is kept.

use base64::Engine as _;

use super::client::{IssuerClient, IssuerFault, IssuerRequest};
use crate::base::secret::Secret;
use crate::credentials::issued::{self, Issued};
use crate::credentials::setting::OAuth2;
use crate::wire::http::form::escape_field;

/// Where an OAuth 2 token request carries the client's secret: in `Authorization` or in the form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecretPlace {
    Header,
    Form,
}

/// Fetches an OAuth 2 token. `known` remembers where the issuer accepts the client's secret.
pub fn fetch(
    setting: &OAuth2,
    client: &IssuerClient,
    known: &mut Option<SecretPlace>,
) -> Result<Issued<Secret>, IssuerFault> {
    let secret = setting.client_secret.text();
    let mut place = known.unwrap_or(SecretPlace::Header);
    let mut token = ask(setting, secret, place, client);
    if known.is_none() && token.as_ref().is_err_and(|fault| fault.status.is_some()) {
        place = SecretPlace::Form;
        token = ask(setting, secret, place, client);
    }
    token.inspect(|_| *known = Some(place))
}

/// Sends one token request, with the client's secret in `place`.
fn ask(
    setting: &OAuth2,
    secret: &str,
    place: SecretPlace,
    client: &IssuerClient,
) -> Result<Issued<Secret>, IssuerFault> {
    let login = format!("{}:{}", escape_field(setting.client_id.text()), escape_field(secret));
    let login = base64::engine::general_purpose::STANDARD.encode(login);
    let header = [("Authorization", &*format!("Basic {login}"))];
    let mut form: Vec<_> =
        setting.fields.iter().map(|(name, value)| (name.as_str(), value.0.as_str())).collect();
    let given = form.iter().filter(|(name, _)| {
        ["secret", "password", "assertion", "token"].iter().any(|it| name.contains(it))
    });
    let secrets: Vec<&str> = given.map(|it| it.1).chain([secret, &login]).collect();
    if place == SecretPlace::Form {
        let own = [("client_id", setting.client_id.text()), ("client_secret", secret)];
        for field in own.into_iter().filter(|(_, value)| !value.is_empty()) {
            form.retain(|(name, _)| *name != field.0);
            form.push(field);
        }
    }
    let question = IssuerRequest {
        method: "POST",
        url: &setting.token_url.to_string(),
        headers: if place == SecretPlace::Header { &header } else { &[] },
        form: &form,
        secrets: &secrets,
        ..IssuerRequest::default()
    };
    client.ask(&question, issued::token)
}
