//! Parses the responses of issuers. Errors never quote a response, which may hold a credential.

use serde_json::{Map, Value};

use crate::base::secret::Secret;
use crate::base::time::{Millis, UnixMillis};
use crate::credentials::sigv4::AwsKeys;
use crate::wire::http::date::parse_rfc3339;
use crate::wire::http::form;
use crate::wire::http::url::{Scheme, Url};

/// Limit on a credential's length. Azure's tokens take 2 KiB, and servers refuse request heads over
/// 16 or 32 KiB.
const CREDENTIAL_BYTES_MAX: usize = 16 * 1024;

/// A token or keys from an issuer, with their lifetime.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Issued<T> {
    pub value: T,
    /// `None` if the credential never expires.
    pub lifetime: Option<Millis>,
    /// The credential stays in use after it expires, until there is a new one. AWS keeps accepting
    /// an instance's keys while its metadata service is down.
    pub is_usable_after_expiry: bool,
}

impl<T> Issued<T> {
    pub fn new(value: T, lifetime: Option<Millis>) -> Issued<T> {
        Issued { value, lifetime, is_usable_after_expiry: false }
    }

    pub fn map<U>(self, change: impl FnOnce(T) -> U) -> Issued<U> {
        Issued {
            value: change(self.value),
            lifetime: self.lifetime,
            is_usable_after_expiry: self.is_usable_after_expiry,
        }
    }
}

/// Reads a token of OAuth 2 or of Azure, in JSON or as a form, into the value of `Authorization`.
pub fn token(body: &str, now: UnixMillis) -> Result<Issued<Secret>, &'static str> {
    let fields: Map<String, Value> = serde_json::from_str(body).unwrap_or_else(|_| {
        let texts = form::decode(body.trim())
            .map(|it| it.map(|it| String::from_utf8_lossy(&it).into_owned()));
        texts.map(|[name, value]| (name, value.into())).collect()
    });
    let text = |name: &str| fields.get(name).and_then(Value::as_str).filter(|it| !it.is_empty());
    // Azure's metadata service writes numbers as texts.
    let seconds = |name: &str| fields.get(name)?.as_f64().or_else(|| text(name)?.parse().ok());
    let token = text("access_token").ok_or("answers without an access_token")?;
    let kind =
        text("token_type").filter(|it| !it.eq_ignore_ascii_case("bearer")).unwrap_or("Bearer");
    let left = seconds("expires_in").filter(|it| *it != 0.0);
    let left = left.or_else(|| Some(seconds("expires_on")? - now.0 as f64 / 1000.0));
    let value = Secret(format!("{} {}", for_header(kind)?, for_header(token)?));
    Ok(Issued::new(value, left.map(|it| Millis((it * 1000.0) as u64))))
}

/// Reads the token endpoint from an OpenID configuration of Azure. Secrets go there, so it needs TLS.
pub fn token_endpoint(body: &str, tenant_id: &str) -> Result<String, &'static str> {
    let json: Value = serde_json::from_str(body).unwrap_or_default();
    let url = json["token_endpoint"].as_str().ok_or("answers without a token_endpoint")?;
    let url = url.replace("{tenant}", tenant_id);
    let is_https = Url::parse(&url).is_ok_and(|it| it.scheme == Scheme::Https);
    is_https.then_some(url).ok_or("names a token_endpoint that is no https URL")
}

/// Reads the XML of STS, or the JSON of a container's or an instance's endpoint.
pub fn aws_keys(body: &str, now: UnixMillis) -> Result<Issued<AwsKeys>, &'static str> {
    let json: Value = serde_json::from_str(body).unwrap_or_default();
    let text = |name: &str| {
        let element = || Some(body.split_once(&format!("<{name}>"))?.1.split_once('<')?.0.trim());
        json[name].as_str().or_else(element).filter(|it| !it.is_empty())
    };
    let both = text("AccessKeyId").zip(text("SecretAccessKey"));
    let (access_key, secret_key) = both.ok_or("answers without keys")?;
    let value = keys(access_key, secret_key, text("SessionToken").or(text("Token")))?;
    let end = text("Expiration")
        .map(|it| parse_rfc3339(it).ok_or("answers with an Expiration that is no time"))
        .transpose()?;
    let left = |end: UnixMillis| Millis((end.0 - now.0).try_into().unwrap_or(0));
    Ok(Issued::new(value, end.map(left)))
}

/// Builds AWS keys, after checking that the parts sent in headers are valid there.
pub fn keys(
    access_key: &str,
    secret_key: &str,
    token: Option<&str>,
) -> Result<AwsKeys, &'static str> {
    Ok(AwsKeys {
        access_key: for_header(access_key)?.to_owned(),
        secret_key: Secret(secret_key.to_owned()),
        session_token: token.map(for_header).transpose()?.map(|it| Secret(it.to_owned())),
    })
}

/// Checks that a credential fits in a header value. A line break would allow header injection.
pub fn for_header(text: &str) -> Result<&str, &'static str> {
    let is_good = text.len() <= CREDENTIAL_BYTES_MAX
        && text.bytes().all(|it| it.is_ascii_graphic() || it == b' ');
    is_good.then_some(text).ok_or("has a credential that a header can't carry")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_read_in_each_form_that_issuers_use() {
        let cases = [
            (
                r#"{"access_token":"t","token_type":"bearer","expires_in":10}"#,
                Ok(("Bearer t", Some(10))),
            ),
            (r#"{"access_token":"t","token_type":"MAC"}"#, Ok(("MAC t", None))),
            (
                r#"{"access_token":"t","expires_in":"10","expires_on":"5"}"#,
                Ok(("Bearer t", Some(10))),
            ),
            (r#"{"access_token":"t","expires_on":"107"}"#, Ok(("Bearer t", Some(7)))),
            (r#"{"access_token":"t","expires_in":-1}"#, Ok(("Bearer t", Some(0)))),
            ("access_token=t%2B&expires_in=3\n", Ok(("Bearer t+", Some(3)))),
            (r#"{"error":"invalid_scope"}"#, Err("answers without an access_token")),
            (r#"{"access_token":"t\r\nX: 1"}"#, Err("has a credential that a header can't carry")),
        ];
        for (body, expected) in cases {
            let read = token(body, UnixMillis(100_000))
                .map(|it| (it.value.0, it.lifetime.map(|it| it.0 / 1000)));
            assert_eq!(read, expected.map(|(value, left)| (value.to_owned(), left)), "{body}");
        }
    }

    #[test]
    fn a_discovered_token_endpoint_must_be_an_https_url() {
        let read = |url: &str| token_endpoint(&format!(r#"{{"token_endpoint":"{url}"}}"#), "t");
        assert_eq!(
            read("https://login.test/{tenant}/token"),
            Ok("https://login.test/t/token".into())
        );
        for url in ["http://login.test/token", "/token", r"https://login.test/a\r\nX:1"] {
            assert_eq!(read(url), Err("names a token_endpoint that is no https URL"), "{url}");
        }
        assert_eq!(token_endpoint("<html>", "t"), Err("answers without a token_endpoint"));
    }

    #[test]
    fn keys_are_read_from_xml_and_json() {
        let xml = "<C><AccessKeyId>a</AccessKeyId><SecretAccessKey>s</SecretAccessKey>\
                   <SessionToken>\n t </SessionToken><Expiration>1970-01-01T00:01:00.5Z</Expiration></C>";
        let json = r#"{"AccessKeyId":"a","SecretAccessKey":"s","Token":"t","Expiration":"1970-01-01T00:01:00.5Z"}"#;
        let expected =
            keys("a", "s", Some("t")).map(|value| Issued::new(value, Some(Millis(59_500))));
        assert_eq!(
            [xml, json].map(|it| aws_keys(it, UnixMillis(500))),
            [expected.clone(), expected]
        );
        assert_eq!(aws_keys(r#"{"Code":"Failure"}"#, UnixMillis(0)), Err("answers without keys"));
    }
}
