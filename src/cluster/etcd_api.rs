//! Requests to etcd v3's JSON gateway, and their responses.
//!
//! The gateway encodes keys and values in base64 and 64-bit integers as strings, and omits zeros.
//! Key holders are always read with a range over all of the cluster's keys, never from a
//! transaction's response: that response may be lost, whereas a range can be repeated at any time.

use std::fmt;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

use crate::base::limits::LEASE_ENTRIES_PER_PAGE;
use crate::cluster::group_status::GroupKey;

/// Creates a lease.
pub const GRANT_PATH: &str = "/v3/lease/grant";
pub const RENEW_PATH: &str = "/v3/lease/keepalive";
/// Revokes a lease, which deletes all of its keys.
pub const REVOKE_PATH: &str = "/v3/lease/revoke";
/// Reads a range of keys.
pub const RANGE_PATH: &str = "/v3/kv/range";
pub const TRANSACTION_PATH: &str = "/v3/kv/txn";
/// Turns a user and a password into a token.
pub const LOGIN_PATH: &str = "/v3/auth/authenticate";

/// Error messages from etcd are truncated to this length.
const MESSAGE_CHARS_MAX: usize = 200;

/// A lease id, chosen by etcd. Never zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseId(pub i64);

/// An etcd revision. A key that is deleted and recreated gets a new creation revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Revision(pub i64);

/// The member of etcd that answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EtcdMember {
    pub member: u64,
    /// Raft term of the newest entry that the member had applied.
    pub term: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GrantedLease {
    pub lease: LeaseId,
    /// At least the requested TTL.
    pub ttl_seconds: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RenewedLease {
    /// The etcd member that answered.
    pub origin: EtcdMember,
    /// The remaining TTL; zero if the lease has expired.
    pub ttl_seconds: u64,
}

/// A group's key in etcd. The node that holds it may lead the group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldKey {
    pub key: GroupKey,
    /// The holder's identity, stored as the key's value.
    pub holder: Vec<u8>,
    /// The key is deleted when this lease ends.
    pub lease: LeaseId,
    pub created: Revision,
}

/// All held keys of a cluster at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldKeys {
    /// The etcd member that answered.
    pub origin: EtcdMember,
    /// The keys that some node holds. A key that is not listed is free.
    pub keys: Vec<HeldKey>,
}

/// One page of the response to a range request for the cluster's keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyPage {
    pub held: HeldKeys,
    /// `None` on the last page.
    pub next: Option<PageCursor>,
}

/// The last key of a page, and the revision at which to read the next page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PageCursor {
    after: Vec<u8>,
    revision: Revision,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EtcdError {
    /// The response is not in the format of etcd's gateway.
    Malformed(&'static str),
    /// The token is missing or has expired; log in again.
    LoginNeeded,
    /// A login was attempted, but etcd's authentication is disabled.
    AuthDisabled,
    /// The gateway rejects client certificates with a common name while authentication is enabled.
    CertificateHasCommonName,
    /// The lease has expired or was revoked.
    LeaseGone,
    /// etcd's status and message.
    Refused(u16, String),
    /// Any other failure, such as an I/O error, or the combined errors of all etcd members.
    Failed(String),
}

impl fmt::Display for EtcdError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            EtcdError::Malformed(what) => write!(f, "the answer is not etcd's: {what}"),
            EtcdError::LoginNeeded => f.write_str("it requires a user and a password"),
            EtcdError::AuthDisabled => f.write_str("its authentication is off"),
            EtcdError::CertificateHasCommonName => f.write_str(
                "while its authentication is on, it refuses client certificates with a common \
                 name over HTTP: use one without a common name, and a user",
            ),
            EtcdError::LeaseGone => f.write_str("the lease is gone"),
            EtcdError::Refused(status, message) => write!(f, "status {status}: {message}"),
            EtcdError::Failed(reasons) => f.write_str(reasons),
        }
    }
}

impl std::error::Error for EtcdError {}

/// Names of one cluster's keys in etcd: `highlander/<cluster>/<16 hex digits>`.
#[derive(Clone, Debug)]
pub struct KeyNames {
    prefix: String,
}

impl KeyNames {
    pub fn of(cluster: &str) -> KeyNames {
        KeyNames { prefix: format!("highlander/{cluster}/") }
    }

    /// Builds the request for the first page of held keys, or for the page at a cursor.
    pub fn range_request(&self, from: Option<&PageCursor>) -> Vec<u8> {
        // The range ends at the prefix with its final slash incremented to `0`.
        let end = [&self.prefix.as_bytes()[..self.prefix.len() - 1], b"0"].concat();
        let limit = LEASE_ENTRIES_PER_PAGE.to_string();
        let (key, revision) = match from {
            None => (self.prefix.as_bytes().to_vec(), 0),
            // The smallest key after the cursor.
            Some(cursor) => ([&cursor.after[..], b"\0"].concat(), cursor.revision.0),
        };
        let revision = revision.to_string();
        let end = to_base64(end);
        to_bytes(
            &json!({"key": to_base64(key), "range_end": end, "limit": limit, "revision": revision}),
        )
    }

    /// Builds a transaction that gives each free key in `keys` to `holder`, attached to `lease`.
    pub fn acquire_keys_request(
        &self,
        keys: &[GroupKey],
        holder: &[u8],
        lease: LeaseId,
    ) -> Vec<u8> {
        let taken = |key: &GroupKey| {
            let name = to_base64(self.name(*key));
            let put =
                json!({"key": name, "value": to_base64(holder), "lease": lease.0.to_string()});
            let free = json!({"key": name, "target": "CREATE", "create_revision": "0"});
            json!({"request_txn": {"compare": [free], "success": [{"request_put": put}]}})
        };
        transaction(keys.iter().map(taken).collect())
    }

    /// Builds a transaction that deletes each key only if its creation revision is unchanged, so
    /// that a delayed request is harmless.
    pub fn delete_request(&self, keys: &[(GroupKey, Revision)]) -> Vec<u8> {
        let given = |(key, created): &(GroupKey, Revision)| {
            let name = to_base64(self.name(*key));
            let created = created.0.to_string();
            let same = json!({"key": name, "target": "CREATE", "create_revision": created});
            let delete = json!({"request_delete_range": {"key": name}});
            json!({"request_txn": {"compare": [same], "success": [delete]}})
        };
        transaction(keys.iter().map(given).collect())
    }

    fn name(&self, key: GroupKey) -> String {
        format!("{}{:016x}", self.prefix, key.0)
    }

    /// Parses an etcd key. Returns `None` for other clusters' keys: those of `a/b` share the prefix
    /// of `a`.
    fn key(&self, name: &[u8]) -> Option<GroupKey> {
        let digits = name.strip_prefix(self.prefix.as_bytes())?;
        let key = GroupKey(u64::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()?);
        (self.name(key).as_bytes() == name).then_some(key)
    }
}

/// Builds the JSON body that asks etcd for a new lease.
pub fn grant_request(ttl_seconds: u64) -> Vec<u8> {
    to_bytes(&json!({"TTL": ttl_seconds.to_string()}))
}

/// Builds the body of a keep-alive or revoke request.
pub fn lease_request(lease: LeaseId) -> Vec<u8> {
    to_bytes(&json!({"ID": lease.0.to_string()}))
}

pub fn login_request(user: &str, password: &str) -> Vec<u8> {
    to_bytes(&json!({"name": user, "password": password}))
}

/// Wraps independent steps in one transaction: a step that fails does not undo the others.
fn transaction(steps: Vec<Value>) -> Vec<u8> {
    to_bytes(&json!({ "success": steps }))
}

fn to_base64(bytes: impl AsRef<[u8]>) -> String {
    BASE64_STANDARD.encode(bytes)
}

fn to_bytes(request: &Value) -> Vec<u8> {
    request.to_string().into_bytes()
}

/// The JSON body of a successful response.
#[derive(Clone, Debug, PartialEq)]
pub struct EtcdResponse(Value);

impl EtcdResponse {
    /// Parses a response. The caller limits the size of the body.
    pub fn read(status: u16, body: &[u8]) -> Result<EtcdResponse, EtcdError> {
        let value = serde_json::from_slice::<Value>(body);
        let fault = value.as_ref().ok().and_then(|value| value.get("error"));
        if status != 200 || fault.is_some() {
            // Errors raised in front of the gateway are plain text.
            let value = value.unwrap_or_else(|_| plain_text(body));
            // Streaming calls nest their error one level deeper.
            let inner = value.get("error").filter(|inner| inner.is_object()).unwrap_or(&value);
            return Err(read_error(status, inner));
        }
        match value {
            Ok(value) if value.is_object() => Ok(EtcdResponse(value)),
            Ok(_) | Err(_) => Err(EtcdError::Malformed("no JSON object")),
        }
    }

    /// Reads the answer to [`grant_request`].
    pub fn granted(&self) -> Result<GrantedLease, EtcdError> {
        let lease = LeaseId(read_int(&self.0, "ID")?);
        if lease.0 == 0 {
            return Err(EtcdError::Malformed("a lease without a name"));
        }
        Ok(GrantedLease { lease, ttl_seconds: read_ttl(&self.0)? })
    }

    /// Reads the answer to a keep-alive of `asked`.
    pub fn renewed(&self, asked: LeaseId) -> Result<RenewedLease, EtcdError> {
        let result = self.0.get("result").ok_or(EtcdError::Malformed("no result"))?;
        if LeaseId(read_int(result, "ID")?) != asked {
            return Err(EtcdError::Malformed("another lease"));
        }
        Ok(RenewedLease { origin: read_origin(result)?, ttl_seconds: read_ttl(result)? })
    }

    /// Reads the answer to [`KeyNames::range_request`] with the same cursor.
    pub fn page(&self, names: &KeyNames, from: Option<&PageCursor>) -> Result<KeyPage, EtcdError> {
        let origin = read_origin(&self.0)?;
        let (mut entries, mut last) = (Vec::new(), None);
        for value in read_list(&self.0, "kvs")? {
            let name = read_base64(value, "key")?;
            if let Some(key) = names.key(&name) {
                let (lease, created) =
                    (read_int(value, "lease")?, read_int(value, "create_revision")?);
                let (lease, created) = (LeaseId(lease), Revision(created));
                entries.push(HeldKey { key, holder: read_base64(value, "value")?, lease, created });
            }
            last = Some(name);
        }
        // Fail if more pages follow but can't be requested: the keys on them would look free.
        let next = match (self.0.get("more"), last) {
            (None | Some(Value::Bool(false)), _) => None,
            (Some(Value::Bool(true)), Some(after)) => {
                // All pages are read at the revision of the first.
                let header = self.0.get("header").unwrap_or(&Value::Null);
                let revision = match from {
                    Some(from) => from.revision,
                    None => Revision(read_int(header, "revision")?),
                };
                Some(PageCursor { after, revision })
            }
            (Some(_), _) => return Err(EtcdError::Malformed("a list without an end")),
        };
        Ok(KeyPage { held: HeldKeys { origin, keys: entries }, next })
    }

    /// Reads the answer to [`login_request`].
    pub fn token(&self) -> Result<&str, EtcdError> {
        let token = self.0.get("token").and_then(Value::as_str).unwrap_or_default();
        // The token becomes a header's value.
        let good = !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic());
        good.then_some(token).ok_or(EtcdError::Malformed("no token"))
    }
}

/// Wraps a plain-text error body as JSON. Ignores HTML, such as a proxy's error page.
fn plain_text(body: &[u8]) -> Value {
    let text = String::from_utf8_lossy(body);
    let text = text.trim();
    if text.is_empty() || text.starts_with('<') { Value::Null } else { json!({"error": text}) }
}

fn read_error(status: u16, fault: &Value) -> EtcdError {
    let code = fault.get("code").or_else(|| fault.get("grpc_code")).and_then(Value::as_i64);
    let text = fault.get("message").or_else(|| fault.get("error")).and_then(Value::as_str);
    let text = text.unwrap_or("without a reason");
    // The codes are gRPC's. Two token errors use the code for an invalid argument, so match their
    // text.
    let says = |words: &str| text.contains(words);
    if status == 401 || code == Some(16) || says("user name is empty") || says("auth store is old")
    {
        return EtcdError::LoginNeeded;
    }
    if says("authentication is not enabled") {
        return EtcdError::AuthDisabled;
    }
    if says("CommonName of client") {
        return EtcdError::CertificateHasCommonName;
    }
    if says("requested lease not found") {
        return EtcdError::LeaseGone;
    }
    let shown = |sign: char| if sign.is_control() { ' ' } else { sign };
    EtcdError::Refused(status, text.chars().take(MESSAGE_CHARS_MAX).map(shown).collect())
}

/// Reads from a response's header which etcd member answered, and in which Raft term.
fn read_origin(value: &Value) -> Result<EtcdMember, EtcdError> {
    let header = value.get("header").ok_or(EtcdError::Malformed("no header"))?;
    let origin =
        EtcdMember { member: read_int(header, "member_id")?, term: read_int(header, "raft_term")? };
    // Two responses without a member id would seem to come from the same member.
    let named = origin.member != 0 && origin.term != 0;
    named.then_some(origin).ok_or(EtcdError::Malformed("no member ID"))
}

/// Reads the TTL. A missing or negative TTL counts as zero.
fn read_ttl(value: &Value) -> Result<u64, EtcdError> {
    Ok(u64::try_from(read_int::<i64>(value, "TTL")?).unwrap_or(0))
}

/// Reads an integer as the gateway writes it; an absent one is zero.
fn read_int<T: std::str::FromStr + Default>(value: &Value, name: &str) -> Result<T, EtcdError> {
    let read = match value.get(name) {
        None | Some(Value::Null) => Some(T::default()),
        Some(Value::String(text)) => text.parse().ok(),
        Some(Value::Number(number)) => number.to_string().parse().ok(),
        Some(_) => None,
    };
    read.ok_or(EtcdError::Malformed("an invalid number"))
}

fn read_list<'a>(value: &'a Value, name: &str) -> Result<&'a [Value], EtcdError> {
    match value.get(name) {
        None | Some(Value::Null) => Ok(&[]),
        Some(Value::Array(list)) => Ok(list),
        Some(_) => Err(EtcdError::Malformed("an invalid list")),
    }
}

fn read_base64(value: &Value, name: &str) -> Result<Vec<u8>, EtcdError> {
    let text = match value.get(name) {
        None | Some(Value::Null) => Some(""),
        Some(text) => text.as_str(),
    };
    let decoded = text.and_then(|text| BASE64_STANDARD.decode(text).ok());
    decoded.ok_or(EtcdError::Malformed("bytes that are none"))
}

#[cfg(test)]
#[path = "etcd_api_tests.rs"]
mod tests;
