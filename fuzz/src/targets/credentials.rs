//! Answers of issuers, AWS' shared files, lists of `no_proxy`, and the heads that get a credential.
//!
//! Whatever an issuer answers, the head with its credential is one head, with one `Authorization`.

use highlander::base::secret::Secret;
use highlander::base::time::UnixMillis;
use highlander::credentials::aws_profiles::Profiles;
use highlander::credentials::credential::Credential;
use highlander::credentials::issued;
use highlander::credentials::sigv4::Signer;
use highlander::wire::http::forward_proxy::{ForwardProxy, ProxyRules};
use highlander::wire::http::url::Scheme;

const NOW: UnixMillis = UnixMillis(1_770_000_000_000);

pub fn on_input(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    Profiles::of(&text, &text);
    let for_http = ForwardProxy::parse(&text, Secret(String::new())).ok();
    ProxyRules { for_http, for_https: None, exceptions: Some(text.to_string()) }.of(
        Scheme::Http,
        "a.b",
        80,
    );
    let token = issued::token(&text, NOW).map(|it| Credential::Token(it.value));
    let signer = |keys| Credential::Aws(Signer { keys, region: "r".into(), service: "s".into() });
    let keys = issued::aws_keys(&text, NOW).map(|it| signer(it.value));
    let target: String = text.chars().filter(char::is_ascii_graphic).collect();
    let head = format!("POST /{target} HTTP/1.1\r\nHost: h\r\nAuthorization: old\r\n\r\n");
    for credential in [token, keys].into_iter().flatten() {
        let made =
            String::from_utf8(credential.head_for(head.as_bytes(), data, NOW)).expect("text");
        assert_eq!(made.find("\r\n\r\n"), Some(made.len() - 4));
        assert_eq!(made.matches("\nAuthorization: ").count(), 1);
        credential.redact_in(&mut data.to_vec());
    }
}
