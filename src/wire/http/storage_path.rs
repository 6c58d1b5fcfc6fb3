//! Classifies a request's path as a storage will read it.
//!
//! Storages differ: some resolve `..` and some match a prefix before they do, and a gateway may decode
//! a path once more. So a path counts as a write path only if no such reading leads elsewhere.

use percent_encoding::percent_decode;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PathKind {
    Write,
    /// The path reads or administers, or its meaning depends on the server.
    Guarded,
    Unknown,
}

/// Ends of the paths of remote write, Influx, OTLP and VictoriaMetrics' imports.
const WRITE_ENDS: [&str; 17] = [
    "/write",
    "/api/v1/push",
    "/api/v1/receive",
    "/api/v1/remote_write",
    "/api/prom/push",
    "/v1/metrics",
    "/v1/logs",
    "/v1/traces",
    "/api/v1/import",
    "/import/prometheus",
    "/import/csv",
    "/import/native",
    "/api/put",
    "/datadog/api/v2/series",
    "/datadog/api/beta/sketches",
    "/datadog/intake",
    "/infra/v2/metrics/events/bulk",
];
/// VictoriaMetrics takes labels behind this path, as a Pushgateway does.
const PUSHGATEWAY: &str = "/api/v1/import/prometheus/metrics/";

/// Paths below which storages read or administer, whatever follows.
const GUARDED_TREES: [&str; 21] = [
    "/api/v1/admin/",
    "/api/v1/alert",
    "/api/v1/cardinality/",
    "/api/v1/export/",
    "/api/v1/label",
    "/api/v1/metadata/",
    "/api/v1/query",
    "/api/v1/read/",
    "/api/v1/series/",
    "/api/v1/status/",
    "/api/v1/targets/",
    "/api/v1/upload/",
    "/v1/rules/",
    "/api/prom/rules/",
    "/api/v2/buckets/",
    "/debug/pprof/",
    "/-/",
    "/federate/",
    "/snapshot/",
    "/tags/",
    "/vmui/",
];
/// Segments of such paths that may also be a tenant's name before a write path.
const GUARDED_SEGMENTS: [&str; 27] = [
    "admin",
    "alertmanager",
    "authorizations",
    "compactor",
    "config",
    "debug",
    "delete",
    "delete_series",
    "distributor",
    "flags",
    "flush",
    "graphite",
    "ingester",
    "internal",
    "purger",
    "query",
    "read",
    "render",
    "ring",
    "ruler",
    "runtime_config",
    "select",
    "shutdown",
    "store-gateway",
    "user_limits",
    "user_stats",
    "vmalert",
];

impl PathKind {
    /// Classifies a sender's `path` behind the `prefix` of an endpoint's URL.
    pub fn of(prefix: &[u8], path: &[u8]) -> PathKind {
        if path == b"/api/v1/write" {
            return PathKind::Write;
        }
        let Some(readings) = readings(path) else { return PathKind::Guarded };
        let prefix = String::from_utf8_lossy(prefix);
        let [written, resolved] = readings.map(|it| format!("{prefix}{it}/").to_ascii_lowercase());
        // The operator has chosen the prefix, so only a match that reaches beyond it counts.
        let has = |part: &&str| {
            [&written, &resolved]
                .iter()
                .any(|it| it.rfind(part).is_some_and(|at| at + part.len() > prefix.len() + 1))
        };
        if GUARDED_TREES.iter().any(has) {
            return PathKind::Guarded;
        }
        let is_write = WRITE_ENDS.iter().any(|end| resolved.trim_end_matches('/').ends_with(end))
            || resolved.contains(PUSHGATEWAY);
        let has_guarded_segment =
            written[prefix.len()..].split('/').any(|it| GUARDED_SEGMENTS.contains(&it));
        match (is_write, has_guarded_segment) {
            (true, false) => PathKind::Write,
            (true, true) if written == resolved => PathKind::Write,
            (_, true) => PathKind::Guarded,
            (false, false) => PathKind::Unknown,
        }
    }
}

/// Returns a decoded path without empty segments: as it is written, and with `..` resolved. Returns `None` if it
/// leaves its root, or has characters that some servers take for a separator or decode again.
pub fn readings(path: &[u8]) -> Option<[String; 2]> {
    let decoded = percent_decode(path).decode_utf8().ok()?;
    if decoded.contains(|it: char| it.is_control() || "%;?#\\".contains(it)) {
        return None;
    }
    let (mut written, mut resolved) = (String::new(), String::new());
    for segment in decoded.split('/').filter(|it| !["", "."].contains(it)) {
        written.extend(["/", segment]);
        match segment {
            ".." => resolved.truncate(resolved.rfind('/')?),
            _ => resolved.extend(["/", segment]),
        }
    }
    Some([written, resolved])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_all(kind: PathKind, prefix: &str, paths: &[&str]) {
        for path in paths {
            assert_eq!(PathKind::of(prefix.as_bytes(), path.as_bytes()), kind, "{prefix} {path}");
        }
    }

    #[test]
    fn write_paths_are_known_in_each_spelling() {
        assert_all(
            PathKind::Write,
            "",
            &[
                "/api/v1/write/",
                "//api/./v1/%77rite",
                "/a/../api/v1/push",
                "/insert/0/prometheus/api/v1/write",
                "/otlp/v1/metrics",
                "/write",
                "/admin/api/v1/receive",
                "/api/v1/import/prometheus/metrics/job/a",
            ],
        );
        assert_all(PathKind::Write, "/tags/api/v1", &["/push"]);
    }

    #[test]
    fn no_spelling_hides_a_path_that_reads_or_administers() {
        assert_all(
            PathKind::Guarded,
            "",
            &[
                "/api/v1/export",
                "/api//v1/%65xport/",
                "/API/v1/query_range",
                "/api/v1/write/../export",
                "/api/v1/export/../write",
                "/api/v1/write/%2e%2e%2fadmin/tsdb/delete_series",
                "/api/v1/admin/tsdb/delete_series/api/v1/write",
                "/flags;/api/v1/write",
                "/flags%3f/api/v1/write",
                "/%2566lags",
                "/internal/../write",
                "/-/quit",
                "/ingester/shutdown",
                "/config/v1/rules/write",
            ],
        );
        assert_all(PathKind::Guarded, "/api/v1", &["/export", "/../v1/write"]);
    }

    #[test]
    fn other_paths_are_unknown() {
        assert_all(
            PathKind::Unknown,
            "/internal",
            &["/", "/receive", "/insert/0/prometheus", "/overwrite"],
        );
    }
}
