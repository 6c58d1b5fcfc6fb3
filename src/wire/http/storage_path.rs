//! What a request's path is for, as a storage will read it. One table has the routes of Prometheus,
//! Mimir, Cortex, Thanos and VictoriaMetrics.
//!
//! Storages differ: some resolve `..` and some match a prefix before they do, and a gateway may decode
//! a path once more. So a path gets an endpoint's credentials as a write path only if no such
//! reading leads elsewhere.

use percent_encoding::percent_decode;

use self::Match::{End, Part, Tree, Word};
use self::Purpose::{Administration, Health, Import, OtherWrite, Read, RemoteWrite};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// The storage takes nothing but remote write here.
    RemoteWrite,
    /// Metrics in another protocol, such as OTLP or Influx.
    Import,
    /// Logs, traces, or an agent's inventory.
    OtherWrite,
    Read,
    Administration,
    Health,
}

/// Whether a request may have an endpoint's credentials.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PathKind {
    Write,
    /// The path reads or administers, or its meaning depends on the server.
    Guarded,
    Unknown,
}

/// What a request could do at a storage that asks for no login.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// A write, or a health check.
    Harmless,
    Reads,
    /// The request administers, or its meaning depends on the server.
    Administers,
    Unknown,
}

/// How an entry of the table is compared with a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Match {
    /// The path ends so, behind any prefix. The longest entry wins.
    End,
    /// The path with a slash at its end contains this, whatever follows.
    Tree,
    /// A segment contains this. It may also be a tenant's name before a write path.
    Part,
    /// Like `Part`, for letters that harmless words contain too: `ring` is in `monitoring`.
    Word,
}

#[rustfmt::skip]
const ROUTES: &[(Purpose, Match, &[&str])] = &[
    (RemoteWrite, End, &[
        "/api/v1/write", "/api/v1/push", "/api/v1/receive", "/api/v1/remote_write", "/api/prom/push",
    ]),
    (Import, End, &[
        "/v1/metrics", "/api/v1/otlp", "/opentelemetry/api/v1/push",
        "/influx/write", "/api/v2/write", "/api/put",
        "/api/v1/import", "/import/prometheus", "/import/csv", "/import/native",
        "/datadog/api/v1/series", "/datadog/api/v2/series", "/datadog/api/beta/sketches",
        "/infra/v2/metrics/events/bulk", "/zabbixconnector/api/v1/history",
        INFLUX_WRITE,
    ]),
    // VictoriaMetrics takes labels behind this path, as a Pushgateway does.
    (Import, Tree, &["/api/v1/import/prometheus/metrics/"]),
    (OtherWrite, End, &[
        "/v1/logs", "/v1/traces", "/loki/api/v1/push", "/newrelic/inventory/deltas",
        "/datadog/intake", "/datadog/api/v1/check_run", "/datadog/api/v1/metadata",
    ]),
    (Health, End, &[
        "/health", "/healthy", "/healthz", "/healthcheck", "/health-check", "/health_check",
        "/ready", "/readyz", "/readiness", "/live", "/livez", "/liveness", "/alive", "/ping",
    ]),
    (Read, End, &["/read", "/query", "/render"]),
    (Read, Tree, &[
        "/api/v1/cardinality/", "/api/v1/export/", "/api/v1/format_query/", "/api/v1/label",
        "/api/v1/metadata/", "/api/v1/notifiers/", "/api/v1/parse_query/", "/api/v1/query",
        "/api/v1/read/", "/api/v1/search/", "/api/v1/series/", "/api/v1/status/", "/api/v1/stores/",
        "/api/v1/targets/", "/federate/", "/metrics/expand/", "/metrics/find/", "/vmui/",
    ]),
    (Read, Part, &["graphite", "query", "user_limits", "user_stats", "vmalert"]),
    (Read, Word, &["read", "render", "select"]),
    (Administration, End, &["/api/v1/status/config"]),
    (Administration, Tree, &[
        "/api/v1/admin/", "/api/v1/alert", "/api/v1/blocks/", "/api/v1/upload/",
        "/api/v1/user-overrides/", "/v1/rules/", "/api/prom/rules/", "/api/v2/buckets/",
        "/alertmanager/api/", "/debug/pprof/", HEALTH_TREE, "/snapshot/", "/tags/",
    ]),
    (Administration, Part, &[
        "admin", "alertmanager", "authorizations", "compactor", "config", "debug", "delete",
        "distributor", "flags", "flush", "ha-tracker", "ingester", "internal", "memberlist",
        "overrides", "purger", "ruler", "shutdown", "store-gateway",
    ]),
    (Administration, Word, &["ring"]),
];

/// Prometheus has its health checks here, beside `/-/quit`.
const HEALTH_TREE: &str = "/-/";
/// InfluxDB's path, which other servers use for remote write.
pub const INFLUX_WRITE: &str = "/write";

/// Dashboards list rules and alerts here. Without a prefix, Mimir's `/api/v1/alerts` has the
/// Alertmanager's configuration.
const RULE_LISTS: [&str; 2] = ["/api/v1/rules", "/prometheus/api/v1/alerts"];

/// Returns the entries of the table that are compared in this way.
fn entries(way: Match) -> impl Iterator<Item = (Purpose, &'static str)> {
    let rows = ROUTES.iter().filter(move |it| it.1 == way);
    rows.flat_map(|(purpose, _, all)| all.iter().map(|it| (*purpose, *it)))
}

impl Purpose {
    /// Returns the purpose of a known route, and the entry that names it.
    pub fn of(path: &[u8]) -> Option<(Purpose, &'static str)> {
        let path = path.strip_suffix(b"/").unwrap_or(path);
        let text = String::from_utf8_lossy(path) + "/";
        let trees = || entries(Tree).filter(|it| text.contains(it.1));
        let ends = entries(End).filter(|it| path.ends_with(it.1.as_bytes()));
        // A user's labels stand behind a tree that writes: `job/ping` is no health check.
        let write = trees().find(|it| it.0.is_write());
        write.or_else(|| ends.max_by_key(|it| it.1.len())).or_else(|| trees().next())
    }

    /// Like [`Purpose::of`], for a request that is no remote write. Below a tree, the last segment is
    /// a user's name for something: `/config/v1/rules/live` is no health check.
    pub fn of_other(path: &[u8]) -> Option<Purpose> {
        let (purpose, end) = Purpose::of(path)?;
        let text = String::from_utf8_lossy(path);
        let before = text.rfind(end).and_then(|at| text.get(..=at)).unwrap_or_default();
        let mut trees = entries(Tree).filter(|it| !it.0.is_write() && it.1 != HEALTH_TREE);
        Some(trees.find(|it| before.contains(it.1)).map_or(purpose, |it| it.0))
    }

    /// Returns the ends of this purpose's paths.
    pub fn ends(self) -> impl Iterator<Item = &'static str> {
        entries(End).filter(move |it| it.0 == self).map(|it| it.1)
    }

    pub fn is_write(self) -> bool {
        matches!(self, RemoteWrite | Import | OtherWrite)
    }
}

impl PathKind {
    /// Classifies a sender's `path` behind the `prefix` of an endpoint's URL.
    pub fn of(prefix: &[u8], path: &[u8]) -> PathKind {
        if RemoteWrite.ends().any(|it| it.as_bytes() == path) {
            return PathKind::Write;
        }
        let Some(readings) = readings(path) else { return PathKind::Guarded };
        let prefix = String::from_utf8_lossy(prefix);
        let [written, resolved] = readings.map(|it| format!("{prefix}{it}").to_ascii_lowercase());
        let write = Purpose::of(resolved.as_bytes()).filter(|it| it.0.is_write()).map(|it| it.1);
        // Datadog's `/api/v1/series` is a write, so a write path's own end is not searched.
        let searched = [&written, &resolved].map(|path| {
            format!("{}/", write.and_then(|end| path.strip_suffix(end)).unwrap_or(path))
        });
        let mut trees = entries(Tree).filter(|it| !it.0.is_write());
        if trees.any(|(_, tree)| searched.iter().any(|it| is_beyond(&prefix, it, tree))) {
            return PathKind::Guarded;
        }
        match write {
            Some(_) if written == resolved => PathKind::Write,
            _ if guarded_words(&written[prefix.len()..]).next().is_some() => PathKind::Guarded,
            Some(_) => PathKind::Write,
            None => PathKind::Unknown,
        }
    }
}

impl Effect {
    /// Classifies a request for a sender's `path` behind the `prefix` of an endpoint's URL.
    pub fn of(method: &str, prefix: &[u8], path: &[u8]) -> Effect {
        let kind = PathKind::of(prefix, path);
        // Cortex deletes series at the path at which it lists them.
        if method == "DELETE" {
            return Effect::Administers;
        }
        if kind == PathKind::Write {
            return Effect::Harmless;
        }
        let Some([written, resolved]) = readings(path) else { return Effect::Administers };
        if written != resolved {
            return if kind == PathKind::Unknown { Effect::Unknown } else { Effect::Administers };
        }
        let prefix = String::from_utf8_lossy(prefix);
        let path = format!("{prefix}{written}").to_ascii_lowercase();
        let (own, with_slash) = (&path[prefix.len()..], format!("{path}/"));
        let has_tree = |purpose| {
            entries(Tree).any(|it| it.0 == purpose && is_beyond(&prefix, &with_slash, it.1))
        };
        let lists_rules = method == "GET" && RULE_LISTS.iter().any(|it| path.ends_with(it));
        match Purpose::of_other(path.as_bytes()) {
            Some(Health) => Effect::Harmless,
            _ if kind == PathKind::Unknown => Effect::Unknown,
            _ if lists_rules => Effect::Reads,
            _ if has_tree(Administration) => Effect::Administers,
            // A label or a tenant may be called `config`.
            Some(Read) => Effect::Reads,
            // A gateway may take writes at `/distributor/push`.
            _ if is_named_as_write(own) && !has_tree(Read) => Effect::Harmless,
            _ if guarded_words(own).any(|it| it == Administration) => Effect::Administers,
            _ => Effect::Reads,
        }
    }
}

/// Returns whether the last segment of a path says write, push or receive. A service's name, such
/// as `thanos-receive`, does not count: an ingress puts that before the write path.
pub fn is_named_as_write(path: &str) -> bool {
    let last = path.rsplit('/').next().unwrap_or_default();
    let last = last.to_ascii_lowercase().replace(['-', '_'], "");
    ["write", "push", "receive"].contains(&&*last) || last.ends_with("remotewrite")
}

/// The operator has chosen the prefix, so only a match that reaches beyond it counts.
fn is_beyond(prefix: &str, path: &str, tree: &str) -> bool {
    path.rfind(tree).is_some_and(|at| at + tree.len() > prefix.len() + 1)
}

/// Returns the purpose of each word in a path that suggests reading or administration.
fn guarded_words(path: &str) -> impl Iterator<Item = Purpose> {
    let has_word = |word| path.split(|it: char| !it.is_ascii_alphabetic()).any(|it| it == word);
    let parts = entries(Part).filter(|it| path.contains(it.1));
    parts.chain(entries(Word).filter(move |it| has_word(it.1))).map(|it| it.0)
}

/// Returns whether an operator has listed a path, or its beginning before a `*`.
pub fn is_listed(list: &[String], path: &[u8]) -> bool {
    list.iter().any(|listed| {
        let is_listed = |path: &String| match listed.strip_suffix('*') {
            Some(start) => format!("{path}/").starts_with(start),
            None => path == listed.trim_end_matches('/'),
        };
        readings(path).is_some_and(|both| both.iter().all(is_listed))
    })
}

/// Returns a decoded path without empty segments: as it is written, and with `..` resolved. Returns `None` if it
/// leaves its root, or has characters that some servers take for a separator or decode again.
fn readings(path: &[u8]) -> Option<[String; 2]> {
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
    fn the_write_routes_of_the_storages_get_the_credentials() {
        let all = "/api/v1/otlp /api/v1/otlp/v1/metrics /api/v1/push/influx/write /api/prom/push \
            /opentelemetry/api/v1/push /influx/api/v2/write /prometheus/api/v1/import/native \
            /datadog/api/v1/series /insert/1/datadog/api/v1/series/ /datadog/api/v1/metadata \
            /datadog/api/v1/check_run /datadog/intake/ /zabbixconnector/api/v1/history \
            /newrelic/infra/v2/metrics/events/bulk /newrelic/inventory/deltas";
        assert_all(PathKind::Write, "", &Vec::from_iter(all.split_whitespace()));
        assert_all(PathKind::Write, "/datadog", &["/api/v1/series"]);
    }

    #[test]
    fn the_other_routes_of_the_storages_that_take_a_post_are_guarded() {
        let all = "/multitenant_alertmanager/delete_tenant_config /multitenant_alertmanager/ring \
            /ruler/delete_tenant_config /ruler_ring /parquet-converter/ring /purger/delete_tenant \
            /ingester/prepare-shutdown /ingester/push /store-gateway/prepare-shutdown /flush \
            /api/v1/user-overrides /api/v1/alerts /api/v1/rules/a /api/prom/rules/a /ha-tracker \
            /prometheus/config/v1/rules/a /api/v1/upload/block/1/start /api/v1/blocks/mark \
            /api/v1/format_query /api/v1/parse_query /api/v1/query_explain /all_user_stats \
            /alertmanager/api/v2/silences /tags/delSeries /metrics/find /metric-relabel-debug \
            /internal/force_merge /prettify-query /snapshot/delete_all /influx/query \
            /api/v1/series/datadog/api/v1/series /datadog/api/v1/series/../../../../api/v1/series";
        assert_all(PathKind::Guarded, "", &Vec::from_iter(all.split_whitespace()));
    }

    #[test]
    fn the_name_of_a_rule_group_makes_no_health_check_and_no_write() {
        for name in ["live", "ns/health", "ns/ping", "ns/write"] {
            let path = format!("/prometheus/config/v1/rules/{name}");
            assert_eq!(Purpose::of_other(path.as_bytes()), Some(Administration), "{name}");
        }
        let others = [&b"/-/ready"[..], b"/datadog/api/v1/series", b"/api/v1/query", b"/x"];
        assert_eq!(others.map(Purpose::of_other), [Some(Health), Some(Import), Some(Read), None]);
    }

    #[test]
    fn the_name_of_a_pushed_job_makes_no_health_check_and_no_query() {
        for job in ["ping", "health", "query", "read", "render"] {
            let path = format!("/api/v1/import/prometheus/metrics/job/{job}");
            assert_eq!(Purpose::of_other(path.as_bytes()), Some(Import), "{job}");
            assert_all(PathKind::Write, "", &[&path]);
        }
        let escaping = "/api/v1/import/prometheus/metrics/../../../export";
        assert_all(PathKind::Guarded, "", &[escaping]);
    }

    #[test]
    fn other_paths_are_unknown() {
        assert_all(
            PathKind::Unknown,
            "/internal",
            &["/", "/receive", "/insert/0/prometheus", "/overwrite", "/monitoring/thread"],
        );
    }

    #[test]
    fn dashboards_read_and_only_writes_and_health_checks_are_harmless() {
        let table = [
            (Effect::Harmless, "POST", "/api/v1/write /otlp/v1/metrics /distributor/push"),
            (Effect::Harmless, "GET", "/-/ready /-/healthy /health /api/v1/write"),
            (Effect::Reads, "POST", "/api/v1/query /api/v1/read /select/0/prometheus/federate"),
            (Effect::Reads, "GET", "/api/v1/label/config/values /api/v1/export /api/v1/rules"),
            (Effect::Reads, "GET", "/prometheus/api/v1/alerts /api/v1/export/push /vmui"),
            (
                Effect::Administers,
                "GET",
                "/flags /api/v1/alerts /snapshot/create /debug/pprof/heap",
            ),
            (Effect::Administers, "GET", "/api/v1/query/../admin/tsdb/delete_series /flags;/ping"),
            (Effect::Administers, "POST", "/-/quit /api/v1/rules /config/v1/rules/a/push /flush"),
            (Effect::Administers, "POST", "/api/v1/admin/tsdb/delete_series/ping /api/v2/delete"),
            (Effect::Administers, "DELETE", "/api/v1/series /x"),
            (Effect::Unknown, "POST", "/ /w /receive"),
        ];
        for (effect, method, paths) in table {
            for path in paths.split(' ') {
                assert_eq!(Effect::of(method, b"", path.as_bytes()), effect, "{method} {path}");
            }
        }
        assert_eq!(Effect::of("GET", b"/internal", b"/api/v1/query"), Effect::Reads);
        assert_eq!(Effect::of("POST", b"/api/v1", b"/admin/tsdb/snapshot"), Effect::Administers);
    }
}
