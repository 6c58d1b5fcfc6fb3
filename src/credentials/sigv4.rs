//! AWS Signature Version 4, over the headers that Prometheus signs.
//!
//! Prometheus signs `Host` and the headers about the body. Headers of the configuration,
//! such as a tenant's, stay unsigned.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use aws_lc_rs::{digest, hmac};

use crate::base::secret::Secret;
use crate::base::time::UnixMillis;
use crate::wire::http::date;
use crate::wire::http::form;

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
/// Headers to replace: a source that signs its own requests has computed them for another host.
const REPLACED: [&str; 4] =
    ["authorization", "x-amz-date", "x-amz-security-token", "x-amz-content-sha256"];
/// Headers whose names begin like this are covered by the signature, as is `Host`.
const SIGNED_PREFIXES: [&str; 4] = ["content-", "x-amz-", "x-prometheus-", "retry-attempt"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AwsKeys {
    pub access_key: String,
    pub secret_key: Secret,
    pub session_token: Option<Secret>,
}

/// Signs requests with AWS Signature Version 4.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Signer {
    pub keys: AwsKeys,
    pub region: String,
    pub service: String,
}

impl Signer {
    /// Returns the signed head. `lines` include their CRLF, but not the final empty line.
    pub fn sign<'h>(
        &self,
        mut lines: impl Iterator<Item = &'h [u8]>,
        body: &[u8],
        now: UnixMillis,
    ) -> Vec<u8> {
        let first = String::from_utf8_lossy(lines.next().unwrap_or_default());
        let mut message = first.split(' ');
        let [method, target] = [(); 2].map(|()| message.next().unwrap_or_default());
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let (path, query) = (normal_path(path), normal_query(query));
        let mark = if query.is_empty() { "" } else { "?" };
        let mut head = format!("{method} {path}{mark}{query} HTTP/1.1\r\n").into_bytes();
        let time = date::compact(now);
        let token = self
            .keys
            .session_token
            .as_ref()
            .map(|it| format!("X-Amz-Security-Token: {}\r\n", it.0));
        let own = [Some(format!("X-Amz-Date: {time}\r\n")), token];
        let mut signed: BTreeMap<String, String> = BTreeMap::new();
        let mut add = |line: &[u8], is_own: bool| {
            let text = String::from_utf8_lossy(line);
            let (name, value) = text.split_once(':').unwrap_or_default();
            let name = name.to_ascii_lowercase();
            if !is_own && REPLACED.contains(&name.as_str()) {
                return;
            }
            head.extend_from_slice(line);
            if name == "host" || SIGNED_PREFIXES.iter().any(|it| name.starts_with(it)) {
                let value = value.split_ascii_whitespace().collect::<Vec<_>>().join(" ");
                signed.entry(name).and_modify(|all| *all += &format!(",{value}")).or_insert(value);
            }
        };
        lines.for_each(|line| add(line, false));
        own.iter().flatten().for_each(|line| add(line.as_bytes(), true));
        let names = signed.keys().map(String::as_str).collect::<Vec<_>>().join(";");
        // The path is escaped a second time, as for all services but S3.
        let mut request =
            format!("{method}\n{}\n{query}\n", form::escape(path.as_bytes()).replace("%2F", "/"));
        signed.iter().for_each(|(name, value)| _ = writeln!(request, "{name}:{value}"));
        let _ = write!(request, "\n{names}\n{}", sha256(body));
        let scope = format!("{}/{}/{}/aws4_request", &time[..8], self.region, self.service);
        let text = format!("{ALGORITHM}\n{time}\n{scope}\n{}", sha256(request.as_bytes()));
        let key = format!("AWS4{}", self.keys.secret_key.0).into_bytes();
        let signature = hex(&scope.split('/').chain([text.as_str()]).fold(key, mac));
        let access_key = &self.keys.access_key;
        let line = format!(
            "Authorization: {ALGORITHM} Credential={access_key}/{scope}, SignedHeaders={names}, Signature={signature}\r\n\r\n"
        );
        head.extend_from_slice(line.as_bytes());
        head
    }
}

/// Resolves dots and double slashes.
fn normal_path(path: &str) -> String {
    let mut parts = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => _ = parts.pop(),
            part => parts.push(part),
        }
    }
    let end = if path.ends_with('/') && !parts.is_empty() { "/" } else { "" };
    format!("/{}{end}", parts.join("/"))
}

/// Returns the canonical query string of SigV4: escaped and sorted.
fn normal_query(query: &str) -> String {
    let mut fields: Vec<_> = form::decode(query).map(|it| it.map(|it| form::escape(&it))).collect();
    fields.sort();
    fields.iter().map(|it| it.join("=")).collect::<Vec<_>>().join("&")
}

fn mac(key: Vec<u8>, text: &str) -> Vec<u8> {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), text.as_bytes()).as_ref().to_vec()
}

fn sha256(bytes: &[u8]) -> String {
    hex(digest::digest(&digest::SHA256, bytes).as_ref())
}

fn hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.map(|it| char::from(b"0123456789abcdef"[usize::from(it)])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `tests/real` has botocore verify the signatures.
    #[test]
    fn a_sources_own_signature_is_replaced_and_its_other_headers_stay() {
        let keys =
            AwsKeys { access_key: "A".into(), secret_key: Secret("s".into()), session_token: None };
        let head = "POST /a//b/../c/?z=1+2&a HTTP/1.1\r\nHost: h\r\nX-Amz-Security-Token: old\r\n\
                    authorization: old\r\nX-Scope-OrgID: t\r\nContent-Length: 1\r\n";
        let lines = head.split_inclusive('\n').map(str::as_bytes);
        let signer = Signer { keys, region: "r".into(), service: "aps".into() };
        let signed =
            String::from_utf8(signer.sign(lines, b"x", UnixMillis(86_400_000))).expect("text");
        let expected = "POST /a/c/?a=&z=1%202 HTTP/1.1\r\nHost: h\r\nX-Scope-OrgID: t\r\nContent-Length: 1\r\n\
                        X-Amz-Date: 19700102T000000Z\r\nAuthorization: AWS4-HMAC-SHA256 \
                        Credential=A/19700102/r/aps/aws4_request, SignedHeaders=content-length;host;x-amz-date, ";
        assert!(signed.starts_with(expected), "{signed}");
    }
}
