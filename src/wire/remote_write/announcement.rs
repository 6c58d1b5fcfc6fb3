//! Decides from a request's head whether its body is remote write.
//!
//! Like receivers, this treats a missing `Content-Type` as version 1.0, and a missing
//! `Content-Encoding` as snappy. Remote read has the same type and encoding as a write, and so may
//! OTLP and Loki pushes, which must not be held or filtered. So a head that names neither its
//! version nor its encoding counts as remote write only at a path that accepts nothing else.
//!
//! # Limits
//!
//! A request without `Content-Type` and `Content-Encoding` is remote write 1.0 if its path ends
//! with `/api/v1/write`, `/api/v1/push`, `/api/v1/receive`, `/api/v1/remote_write` or
//! `/api/prom/push`.

use super::protocol::Protocol;
use crate::wire::http::head::{Framing, Head, has_own_parameter, header_room, target_path};
use crate::wire::http::storage_path::{INFLUX_WRITE, Purpose};

/// Whether a request's head announces remote write, and in which version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BodyKind {
    Write(Protocol),
    /// Remote write with a message or an encoding that is unknown here.
    UnknownWrite,
    Other,
}

/// Whether a request brings data, in whatever format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Intent {
    /// A client's own business with the storage: a query, a remote read or administration.
    Query,
    /// A health check, or a read that names a source by a `highlander_*` parameter.
    Read,
    /// Remote write, or metrics in another protocol. Their refusal is a loss.
    Metrics,
    /// Any other body. Its sender is a source, but may be a scanner, so a refusal is no loss.
    Unknown,
}

const MEDIA_TYPE: &[u8] = b"application/x-protobuf";
/// The parameter of `Content-Type` that names the protobuf message.
const MESSAGE_PARAMETER: &[u8] = b"proto";
const MESSAGE_V1: &[u8] = b"prometheus.WriteRequest";
const MESSAGE_V2: &[u8] = b"io.prometheus.write.v2.Request";

const ENCODINGS: [&[u8]; 2] = [b"snappy", b"zstd"];

const WRITE_VERSION_HEADER: &[u8] = b"X-Prometheus-Remote-Write-Version";
/// Header of requests in zstd, in place of `X-Prometheus-Remote-Write-Version`.
pub(super) const VICTORIA_METRICS_VERSION_HEADER: &[u8] = b"x-victoriametrics-remote-write-version";
const READ_VERSION_HEADER: &[u8] = b"x-prometheus-remote-read-version";

/// Parts of the `User-Agent` of health checks, in lower case: Kubernetes', Envoy's and Google's.
/// The others, as of Amazon and Consul, say "health".
const PROBE_AGENTS: [&str; 4] = ["health", "kube-probe", "envoy/hc", "googlehc"];

impl BodyKind {
    pub fn of(head: &Head<'_>) -> BodyKind {
        if head.method != "POST" {
            return BodyKind::Other;
        }
        let has = |name: &[u8]| {
            head.headers
                .iter()
                .map(|it| it.name.as_bytes())
                .any(|it| it == name || it.eq_ignore_ascii_case(name))
        };
        let has_version = has(WRITE_VERSION_HEADER) || has(VICTORIA_METRICS_VERSION_HEADER);
        // Remote write may have any path, so the path counts only where no header names the version.
        let route = || Purpose::of(target_path(head.target));
        let is_for_others = |(purpose, end)| purpose != Purpose::RemoteWrite && end != INFLUX_WRITE;
        if !has_version && (has(READ_VERSION_HEADER) || route().is_some_and(is_for_others)) {
            return BodyKind::Other;
        }
        let content_type = head.content_type.or_else(|| first(head, b"content-type"));
        let encoding = head.content_encoding.or_else(|| first(head, b"content-encoding"));
        let message = MessageType::of(content_type.unwrap_or_default());
        // A health probe may POST to a write path without a body.
        let is_expected = || {
            head.framing != Framing::Length(0)
                && route().is_some_and(|it| it.0 == Purpose::RemoteWrite)
        };
        let is_write = has_version
            || message.has_proto_parameter
            || message.protocol.is_some() && is_expected();
        let is_encoding_known = match encoding.unwrap_or_default().trim_ascii() {
            [] => is_write,
            encoding => ENCODINGS.iter().any(|known| encoding.eq_ignore_ascii_case(known)),
        };
        match message.protocol.filter(|_| is_encoding_known) {
            Some(protocol) => BodyKind::Write(protocol),
            None if is_write => BodyKind::UnknownWrite,
            None => BodyKind::Other,
        }
    }
}

impl Intent {
    pub fn of(head: &Head<'_>, kind: BodyKind) -> Intent {
        if kind != BodyKind::Other {
            return Intent::Metrics;
        }
        let path = target_path(head.target);
        let has_data = head.framing != Framing::Length(0)
            && !["GET", "HEAD", "OPTIONS"].contains(&head.method)
            && first(head, READ_VERSION_HEADER).is_none();
        let is_query = match Purpose::of_other(path) {
            Some(Purpose::Import) if has_data => return Intent::Metrics,
            Some(Purpose::RemoteWrite | Purpose::OtherWrite) | None if has_data => {
                return Intent::Unknown;
            }
            Some(Purpose::Read | Purpose::Administration) => true,
            None => path != b"/",
            // A balancer may probe a write path without a body.
            Some(
                Purpose::Health | Purpose::RemoteWrite | Purpose::Import | Purpose::OtherWrite,
            ) => false,
        };
        let agent = String::from_utf8_lossy(first(head, b"user-agent").unwrap_or_default());
        let is_probe = PROBE_AGENTS.iter().any(|it| agent.to_ascii_lowercase().contains(it));
        match is_query && !is_probe && !has_own_parameter(head.target) {
            true => Intent::Query,
            false => Intent::Read,
        }
    }

    /// Returns whether a request is a health check that may accept nothing but 200, as Vector's and
    /// those of some balancers do. InfluxDB's clients want 204 at `/ping`.
    pub fn expects_ok(self, head: &Head<'_>) -> bool {
        if self != Intent::Read || !["GET", "HEAD"].contains(&head.method) {
            return false;
        }
        let path = target_path(head.target);
        !path.ends_with(b"/ping")
            && !matches!(Purpose::of_other(path), Some(Purpose::Read | Purpose::Administration))
    }

    /// Like [`Intent::of`], for the first bytes of a request whose head may be malformed.
    pub fn of_refused(bytes: &[u8]) -> Intent {
        let mut room = header_room();
        if let Ok(Some(head)) = Head::parse(bytes, &mut room) {
            return Intent::of(&head, BodyKind::of(&head));
        }
        let bytes = bytes.to_ascii_lowercase();
        let has = |part: &[u8]| memchr::memmem::find(&bytes, &part.to_ascii_lowercase()).is_some();
        let headers = [WRITE_VERSION_HEADER, VICTORIA_METRICS_VERSION_HEADER];
        let paths = Purpose::RemoteWrite.ends().chain(Purpose::Import.ends());
        let mut signs = headers.into_iter().chain(paths.map(str::as_bytes));
        if has(b"POST ") && signs.any(has) { Intent::Metrics } else { Intent::Unknown }
    }
}

/// Returns the value of the first header with this name, which is the one that receivers use.
fn first<'b>(head: &Head<'b>, name: &[u8]) -> Option<&'b [u8]> {
    let mut headers = head.headers.iter();
    let header = headers.find(|header| header.name.as_bytes().eq_ignore_ascii_case(name));
    header.map(|header| header.value)
}

/// Meaning of a `Content-Type`.
struct MessageType {
    /// `None`: the message is not one of remote write, or an unknown one.
    protocol: Option<Protocol>,
    /// The parameter `proto` names a message. Remote write alone has it.
    has_proto_parameter: bool,
}

impl MessageType {
    /// A type without the parameter is version 1, which did not define one.
    fn of(content_type: &[u8]) -> MessageType {
        if content_type == MEDIA_TYPE {
            return MessageType { protocol: Some(Protocol::V1), has_proto_parameter: false };
        }
        let mut parts = content_type.split(|byte| *byte == b';').map(<[u8]>::trim_ascii);
        let media_type = parts.next().unwrap_or_default();
        if !media_type.is_empty() && !media_type.eq_ignore_ascii_case(MEDIA_TYPE) {
            return MessageType { protocol: None, has_proto_parameter: false };
        }
        let message = parts.find_map(message);
        let protocol = match message {
            None | Some(MESSAGE_V1) => Some(Protocol::V1),
            Some(MESSAGE_V2) => Some(Protocol::V2),
            Some(_) => None,
        };
        MessageType { protocol, has_proto_parameter: message.is_some() }
    }
}

/// Returns the value of a parameter if its name is `proto`.
fn message(parameter: &[u8]) -> Option<&[u8]> {
    let equals = memchr::memchr(b'=', parameter)?;
    let (name, value) = (parameter[..equals].trim_ascii(), parameter[equals + 1..].trim_ascii());
    let quoted = value.strip_circumfix(b"\"", b"\"");
    name.eq_ignore_ascii_case(MESSAGE_PARAMETER).then_some(quoted.unwrap_or(value))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::http::head::header_room;

    const V1: BodyKind = BodyKind::Write(Protocol::V1);
    const V2: BodyKind = BodyKind::Write(Protocol::V2);

    fn announced(target: &str, lines: &[&str]) -> BodyKind {
        announced_before(3, target, lines)
    }

    fn announced_before(body_bytes: usize, target: &str, lines: &[&str]) -> BodyKind {
        let mut lines: String = lines.iter().map(|line| format!("{line}\r\n")).collect();
        lines += &format!("Content-Length: {body_bytes}\r\n");
        let text = format!("POST {target} HTTP/1.1\r\nHost: a\r\n{lines}\r\n");
        let mut room = header_room();
        let head = Head::parse(text.as_bytes(), &mut room).expect("well-formed").expect("whole");
        BodyKind::of(&head)
    }

    const PROTOBUF: &str = "Content-Type: application/x-protobuf";
    const SNAPPY: &str = "Content-Encoding: snappy";
    const ZSTD: &str = "Content-Encoding: zstd";
    const VERSION: &str = "X-Prometheus-Remote-Write-Version: 0.1.0";

    #[test]
    fn remote_write_is_known_by_all_that_its_senders_say() {
        let v2 = "Content-Type: application/x-protobuf;proto=io.prometheus.write.v2.Request";
        let cases: [(&[&str], BodyKind); 13] = [
            (&[PROTOBUF, SNAPPY, VERSION], V1),
            (&[PROTOBUF, SNAPPY], V1),
            (&["Content-Type: application/x-protobuf;proto=prometheus.WriteRequest", SNAPPY], V1),
            (&["Content-Type: application/x-protobuf; charset=utf-8", SNAPPY], V1),
            (&[v2, SNAPPY], V2),
            (&[v2, ZSTD], V2),
            (
                &[
                    "content-type: Application/X-Protobuf ; \
                     Proto = \"io.prometheus.write.v2.Request\"; a=b",
                    "content-encoding:  Snappy ",
                ],
                V2,
            ),
            // A vmagent.
            (&[PROTOBUF, ZSTD, "X-VictoriaMetrics-Remote-Write-Version: 1"], V1),
            // Receivers of version 1.0 have never looked at the type, nor at the encoding.
            (&[SNAPPY], V1),
            (&[ZSTD, VERSION], V1),
            (&["Content-Type:", SNAPPY], V1),
            (&[PROTOBUF, VERSION], V1),
            (&[v2, "Content-Type: text/plain", SNAPPY], V2),
        ];
        for (lines, expected) in cases {
            assert_eq!(announced("/any", lines), expected, "{lines:?}");
        }
    }

    #[test]
    fn a_head_that_says_too_little_is_believed_where_only_remote_write_is_taken() {
        let gzip = "Content-Encoding: gzip";
        for path in [
            "/api/v1/write",
            "/insert/7/prometheus/api/v1/write?a=b",
            "/api/v1/push",
            "/api/v1/receive",
        ] {
            for lines in [&[][..], &[PROTOBUF]] {
                assert_eq!(announced(path, lines), V1, "{path} {lines:?}");
                assert_eq!(announced_before(0, path, lines), BodyKind::Other, "a probe");
            }
            assert_eq!(announced(path, &[PROTOBUF, gzip]), BodyKind::UnknownWrite, "{path}");
            let text = announced(path, &["Content-Type: text/plain"]);
            assert_eq!(text, BodyKind::Other, "{path}");
        }
        for path in ["/", "/write", "/api/v2/write", "/api/v1/write/x", "/loki/api/v1/push"] {
            assert_eq!(announced(path, &[]), BodyKind::Other, "{path}");
        }
    }

    #[test]
    fn an_unknown_message_or_encoding_of_remote_write_is_distinguished_from_anything_else() {
        let v3 = "Content-Type: application/x-protobuf;proto=io.prometheus.write.v3.Request";
        let cases: [(&[&str], BodyKind); 12] = [
            (&[v3, SNAPPY], BodyKind::UnknownWrite),
            (&["Content-Type: application/x-protobuf;proto=", SNAPPY], BodyKind::UnknownWrite),
            (&[PROTOBUF, "Content-Encoding: gzip", VERSION], BodyKind::UnknownWrite),
            (&["Content-Type: application/json", SNAPPY, VERSION], BodyKind::UnknownWrite),
            (&[], BodyKind::Other),
            (&[PROTOBUF], BodyKind::Other),
            (&[PROTOBUF, "Content-Encoding: gzip"], BodyKind::Other),
            (&["Content-Type: application/json", SNAPPY], BodyKind::Other),
            (&["Content-Type: text/plain;application/x-protobuf", ZSTD], BodyKind::Other),
            (&["Content-Encoding: gzip"], BodyKind::Other),
            (&["Content-Type: text/plain"], BodyKind::Other),
            (&["Content-Type: text/plain", PROTOBUF, SNAPPY], BodyKind::Other),
        ];
        for (lines, expected) in cases {
            assert_eq!(announced("/any", lines), expected, "{lines:?}");
        }
    }

    #[test]
    fn another_message_with_the_same_type_and_encoding_is_no_remote_write() {
        let both = [PROTOBUF, SNAPPY];
        for path in [
            "/api/v1/read",
            "/api/v1/read?a=b",
            "/opentelemetry/v1/metrics",
            "/v1/logs",
            "/v1/traces",
            "/loki/api/v1/push",
            "/api/v1/import",
        ] {
            assert_eq!(announced(path, &both), BodyKind::Other, "{path}");
            assert_eq!(announced(path, &[PROTOBUF, SNAPPY, VERSION]), V1, "{path}");
        }
        let read = [PROTOBUF, SNAPPY, "X-Prometheus-Remote-Read-Version: 0.1.0"];
        assert_eq!(announced("/any", &read), BodyKind::Other);
        for path in ["/", "/api/v1/write?a=/read", "/api/v1/push", "/api/v1/receive", "/thread"] {
            assert_eq!(announced(path, &both), V1, "{path}");
        }
    }

    #[test]
    fn a_read_is_a_query_unless_it_is_a_health_check_or_names_a_source() {
        for (start, line, body_bytes, expected) in [
            ("GET /prometheus/api/v1/query?query=up", "", 0, Intent::Query),
            ("POST /api/v1/query_range", "", 9, Intent::Query),
            ("POST /api/v1/label/job/values", "", 9, Intent::Query),
            ("POST /any", "X-Prometheus-Remote-Read-Version: 0.1.0\r\n", 9, Intent::Query),
            ("POST /prometheus/config/v1/rules/team", "", 9, Intent::Query),
            ("DELETE /api/v1/alerts", "", 0, Intent::Query),
            ("GET /graph", "", 0, Intent::Query),
            ("GET /api/v1/query?a=b&highlander_group=g", "", 0, Intent::Read),
            ("GET /-/healthy", "", 0, Intent::Read),
            ("OPTIONS /", "", 0, Intent::Read),
            ("POST /api/v1/write", "", 0, Intent::Read),
            ("GET /status", "User-Agent: ELB-HealthChecker/2.0\r\n", 0, Intent::Read),
            ("POST /datadog/api/v1/series", "", 9, Intent::Metrics),
            ("POST /config-service/ingest", "", 9, Intent::Unknown),
        ] {
            let text = format!(
                "{start} HTTP/1.1\r\nHost: a\r\n{line}Content-Length: {body_bytes}\r\n\r\n"
            );
            let mut room = header_room();
            let head = Head::parse_whole(text.as_bytes(), &mut room).expect("well-formed");
            assert_eq!(Intent::of(&head, BodyKind::of(&head)), expected, "{start}");
        }
    }

    #[test]
    fn only_a_post_brings_remote_write() {
        let text =
            format!("PUT /api/v1/write HTTP/1.1\r\nHost: a\r\n{PROTOBUF}\r\n{SNAPPY}\r\n\r\n");
        let mut room = header_room();
        let head = Head::parse(text.as_bytes(), &mut room).expect("well-formed").expect("whole");
        assert_eq!(BodyKind::of(&head), BodyKind::Other);
    }
}
