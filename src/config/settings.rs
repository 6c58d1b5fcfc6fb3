//! Every setting of the server, declared once.
//!
//! # To add a setting
//!
//! Add a declaration below. The flag, the key, `--help`, the completions and the behaviour at a
//! reload follow from it, and the program reads the value as `config.settings.NAME`.
//!
//! ```text
//! /// the meaning, for --help and the manual
//! #[setting(FORM "name of the value", short 'x', default TEXT, reload EFFECT)]
//! name: Type = method(parser);
//! ```
//!
//! [`Form`] and [`Reload`] list the forms and effects, and [`Declaration`] has the methods. The
//! parsers are in `values.rs` and `lists.rs`; rules that span several settings in `src/config.rs`.
//!
//! `HIGHLANDER_WRITE_MANUAL=1 cargo test --test program dist::manual` then rewrites the tables in
//! `docs/configuration.md`. The chart can't read this file, so list the key in its `_helpers.tpl`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::LazyLock;

use super::address::{ADMIN_PORT, CLUSTER_PORT, PORT, address, cluster_address, cluster_bind};
use super::declaration::{Declaration, Form, Reload, settings, written};
use super::endpoint::{EndpointSetting, TIMEOUT, listed_paths};
use super::faults::Faults;
use super::lists::{labels, listeners, networks, peers, replica_labels, tenant_headers};
use super::paths::{HoldDirSetting, state_file};
use super::values::{
    NONE, boolean, cluster_name, cluster_size, delay, duration, instance_id, minutes, number,
    number_up_to, one_of, path, percent, size, size_text, timeout, unless,
};
use crate::base::limits::{
    BODY_BYTES_MAX, CONNECTIONS_MAX, CORES_LIMIT, COVERAGE_PERCENT_MIN, DECODED_BYTES_MAX,
    GAP_WAIT, GROUPS_CONFIGURABLE_MAX, GROUPS_MAX, HOLD_BYTES_MAX, HOLD_DIR_BYTES_MAX, HOLD_WINDOW,
    SETTLE_MAX, SOURCES_CONFIGURABLE_MAX, SOURCES_MAX,
};
use crate::base::net::Net;
use crate::base::secret::Secret;
use crate::base::time::Millis;
use crate::cluster::io::cluster_sync::ClusterMode;
use crate::election::source::MergeMode;
use crate::runtime::driver::DriverChoice;
use crate::runtime::log::{Format, Level};
use crate::sender::identity::{IdentityMode, WeightPolicy};
use crate::wire::http::tenant::TenantHeaders;

pub type Setting = Declaration<Cli, Settings>;

/// Prometheus' own address, as in the original Highlander.
pub const DEFAULT_REMOTE: &str = "http://localhost:9090";
/// The default of `--failback-delay`, which each group resolves for itself.
const BY_RULES: &str = "10m with rules, else 0s";

settings! {
    "Listeners" {
        /// configuration file; flags win over it
        #[setting(Text "file", reload FlagOnly)]
        config: Option<PathBuf> = optional(path);

        /// addresses that replicas push to
        #[setting(List "address", short 'l', default format!("0.0.0.0:{PORT}"), reload No)]
        listen: Vec<SocketAddr> = list(listeners);

        /// file with [TLS settings and users](security.md#who-may-push) for senders, in the format
        /// of Prometheus' `web.config.file`; read again when it changes
        #[setting(Path "file", reload Content)]
        web_config: Option<PathBuf> = optional(path);

        /// paths that are passed on although they
        /// [administer the storage, or read a local one](security.md#what-the-data-port-exposes);
        /// each may end in `*`
        #[setting(List "path", default "none", reload Yes)]
        allow_paths: Vec<String> = list(listed_paths);

        /// address of the [admin listener](operation.md#admin-listener), which serves status,
        /// metrics and health, and never takes data
        #[setting(Text "address", default "none", reload No)]
        admin: Option<SocketAddr> = one(unless(NONE, |text| address(text, ADMIN_PORT)));

        /// like `--web-config`, for the admin listener
        #[setting(Path "file", reload Content)]
        admin_web_config: Option<PathBuf> = optional(path);
    }

    "Endpoint" {
        /// the storage's [URL](#endpoints-remote_write), or `none` for [a trial](trial.md) that
        /// stores nothing; a write path replaces the request's, and any other is put before it
        #[setting(Text "url", short 'r', default DEFAULT_REMOTE, reload WithEndpoint)]
        remote: Option<EndpointSetting> = optional(EndpointSetting::of_remote);

        /// user name for the storage's basic auth
        #[setting(Text "name", short 'u', reload WithEndpoint)]
        remote_user: Option<String> = verbatim();

        /// that user's password, visible to everyone who may run `ps`
        #[setting(Hidden "password", short 'p', reload WithEndpoint)]
        remote_password: Option<Secret> = verbatim();

        /// file with that user's password
        #[setting(Path "file", reload WithEndpoint)]
        remote_password_file: Option<PathBuf> = optional(path);

        /// CA certificates (PEM) for the storage, instead of the system's
        #[setting(Path "file", reload WithEndpoint)]
        remote_ca_file: Option<PathBuf> = optional(path);

        /// client certificate (PEM) for the storage
        #[setting(Path "file", reload WithEndpoint)]
        remote_cert_file: Option<PathBuf> = optional(path);

        /// private key for that certificate
        #[setting(Path "file", reload WithEndpoint)]
        remote_key_file: Option<PathBuf> = optional(path);

        /// name expected in the storage's certificate, instead of the URL's host
        #[setting(Text "name", reload WithEndpoint)]
        remote_server_name: Option<String> = verbatim();

        /// [further paths](security.md#what-the-data-port-exposes) whose requests get the
        /// storage's credentials, as writes do
        #[setting(List "path", reload WithEndpoint)]
        remote_lend_credentials_to: Vec<String> = list(listed_paths);

        /// accept any certificate from the storage
        #[setting(Switch, reload WithEndpoint)]
        remote_insecure_skip_verify: bool = is_on();

        /// timeout for each of connecting, sending and the response
        #[setting(Text "duration", default TIMEOUT, reload WithEndpoint)]
        remote_timeout: Millis = one(timeout);

        /// name of this instance, sent as `X-Highlander-Instance`
        #[setting(Text "id", short 'i', default "a random one", reload No)]
        instance_id: String = one(instance_id);
    }

    "Sources" {
        /// [what tells senders apart](senders.md#how-sources-are-told-apart): `auto`, `user` (the
        /// authenticated user), or `connection` (each connection is a source)
        #[setting(Text "how", default "auto", reload No)]
        source_identity: IdentityMode = one(one_of(&[
            ("auto", IdentityMode::Auto),
            ("user", IdentityMode::User),
            ("connection", IdentityMode::Connection),
        ]));

        /// addresses or networks of [load balancers](senders.md#behind-a-load-balancer) whose PROXY
        /// header and `X-Forwarded-For` are believed
        #[setting(List "network", default "none", reload Yes)]
        trusted_proxies: Vec<Net> = list(networks);

        /// headers that name a [tenant](senders.md#groups-and-tenants), besides `X-Scope-OrgID`,
        /// `THANOS-TENANT`, `AccountID` and `ProjectID`; with `Authorization`, each user or token
        /// is a tenant
        #[setting(List "name", default "none", reload No)]
        tenant_headers: TenantHeaders = list(tenant_headers);

        /// external labels that only [tell replicas apart](senders.md#replica-labels): they name
        /// the source, and are removed from all series; `none`, an empty value or `[]` turns that
        /// off
        // The prometheus-operator sets the first default. The HA trackers of Mimir, Cortex and
        // Amazon read the second.
        #[setting(ListOrNone "name", default "prometheus_replica,__replica__", reload Yes)]
        replica_labels: Vec<String> = list(replica_labels);

        /// external labels that [name the group](senders.md#several-clusters-behind-one-url), such
        /// as `cluster`; they stay on the series
        #[setting(List "name", default "none", reload Yes)]
        group_labels: Vec<String> = list(labels);

        /// whether `highlander_weight` counts; with `false`, only [rules](senders.md#rules) assign
        /// weights
        #[setting(Text "choice", default true, reload No)]
        trust_weight: WeightPolicy =
            one(one_of(&[("true", WeightPolicy::FromSource), ("false", WeightPolicy::FromRules)]));
    }

    "Failover and filling in" {
        /// how often Highlander checks for silent replicas
        #[setting(Text "duration", short 't', default "1s", reload Yes)]
        health_tick: Millis = one(duration);

        /// silence after which a replica without a connection is lost
        #[setting(Text "duration", short 'e', default "5s", reload Yes)]
        health_expiry: Millis = one(duration);

        /// longest silence of a connected replica, unless its scrape interval is longer
        #[setting(Text "duration", default "90s", reload Yes)]
        health_expiry_max: Millis = one(duration);

        /// [use of a standby's samples](failover.md#merge-modes): `series` fills missed scrapes,
        /// `source` only times in which the promoted replica was away, and `off` drops them unread
        #[setting(Text "mode", default "series", reload Yes)]
        merge: MergeMode = one(one_of(&[
            ("series", MergeMode::Series),
            ("source", MergeMode::Source),
            ("off", MergeMode::Off),
        ]));

        /// how long a sample waits for another replica, and how far a standby may run ahead of the
        /// storage
        #[setting(Text "duration", default minutes(HOLD_WINDOW), reload Yes)]
        hold_window: Millis = one(duration);

        /// how long the promoted replica [waits](failover.md#how-long-the-promoted-source-waits)
        /// while standbys fill a time in which it was away
        #[setting(Text "duration", default minutes(GAP_WAIT), reload Yes)]
        gap_wait: Millis = one(duration);

        /// how long a replica that has just started
        /// [stays a standby](failover.md#a-replica-that-has-just-started)
        #[setting(Text "duration", default BY_RULES, reload Yes)]
        failback_delay: Option<Millis> = one(unless(&[BY_RULES], delay));

        /// [memory](failover.md#memory-to-plan) for all ledgers and buffered requests; unless set,
        /// at most half of the cgroup's limit
        #[setting(Text "size", default size_text(HOLD_BYTES_MAX), reload Yes)]
        hold_memory: usize = one(size);

        /// [directory](failover.md#the-hold-directory) in which buffered requests survive a
        /// restart, or `none`; Highlander's own is usually below `~/.local/state`
        #[setting(Path "folder", default HoldDirSetting::OWN, reload No)]
        hold_dir: HoldDirSetting = one(HoldDirSetting::parse);

        /// maximum size of that directory, at least twice `--max-body`; standbys get 503 while it
        /// is full
        #[setting(Text "size", default size_text(HOLD_DIR_BYTES_MAX), reload No)]
        hold_dir_size: usize = one(size);

        /// replaces a promoted replica whose newest `up` (without any, its newest sample) is older;
        /// choose more than a scrape interval
        #[setting(Text "duration", default "never", reload Yes)]
        max_lag: Option<Millis> = one(unless(&["never", "off"], duration));

        /// replaces a promoted replica that has less of a standby's series; `0%` disables this
        #[setting(Text "part", default format!("{COVERAGE_PERCENT_MIN}%"), reload Yes)]
        min_coverage: usize = one(percent);

        /// file that remembers the promoted replica across a restart
        #[setting(Path "file", default "none", reload No)]
        state: Option<PathBuf> = one(unless(NONE, state_file));
    }

    "Limits" {
        /// largest request body; larger ones get 413
        #[setting(Text "size", default size_text(BODY_BYTES_MAX), reload Yes)]
        max_body: usize = one(size);

        /// largest decompressed size of a body that has to be read
        #[setting(Text "size", default size_text(DECODED_BYTES_MAX), reload Yes)]
        max_decoded: usize = one(size);

        /// most connections at a time; further ones get 503, and [queries](senders.md#queries) may
        /// use half
        #[setting(Text "number", default CONNECTIONS_MAX, reload Yes)]
        max_connections: usize = one(number);

        /// most groups, up to 10000, or 1000 in a cluster; further ones
        /// [get 503](limits.md#shared-bounds)
        #[setting(Text "number", default GROUPS_MAX, reload Yes)]
        max_groups: usize = one(number_up_to(GROUPS_CONFIGURABLE_MAX));

        /// most senders of one group, up to 1000; further ones get 503
        #[setting(Text "number", default SOURCES_MAX, reload Yes)]
        max_sources: usize = one(number_up_to(SOURCES_CONFIGURABLE_MAX));
    }

    "Cluster" {
        /// UDP address for other nodes; this flag or `--cluster-connect` enables the cluster
        #[setting(Text "address", short 'b', default format!("0.0.0.0:{CLUSTER_PORT}"), reload No)]
        cluster_bind: Option<SocketAddr> = optional(cluster_bind);

        /// peers, as `host:port` with commas between them
        #[setting(Urls "peers", short 'c', reload No)]
        cluster_connect: Vec<(String, u16)> = list(peers);

        /// address at which peers reach this node; unless set, the bound one, or with a wildcard
        /// that of the route to the first peer
        #[setting(Text "address", reload No)]
        cluster_advertise: Option<SocketAddr> = optional(cluster_address);

        /// name of the cluster; nodes with another name are ignored
        #[setting(Text "name", default "highlander", reload No)]
        cluster_name: String = one(cluster_name);

        /// file with the [encryption keys](cluster.md#keys): 32 bytes in base64 on each line, and
        /// the first one encrypts
        #[setting(Path "file", reload No)]
        cluster_key_file: Option<PathBuf> = optional(path);

        /// allow a cluster without a key on addresses other than loopback
        #[setting(Switch, reload No)]
        cluster_insecure: bool = is_on();

        /// number of nodes, 3 or more; a node then leads only with the leases of a majority
        #[setting(Text "number", reload No)]
        cluster_size: Option<usize> = optional(cluster_size);

        /// etcd members that grant the leases instead: `etcd://host:2379,host:2379`, or `etcds://`
        /// for TLS
        #[setting(Urls "url", reload No)]
        cluster_lease: Vec<String> = verbatim();

        /// CA certificates for etcd, instead of the system's
        #[setting(Path "file", reload No)]
        cluster_lease_ca_file: Option<PathBuf> = optional(path);

        /// client certificate for etcd
        #[setting(Path "file", reload No)]
        cluster_lease_cert_file: Option<PathBuf> = optional(path);

        /// private key for that certificate
        #[setting(Path "file", reload No)]
        cluster_lease_key_file: Option<PathBuf> = optional(path);

        /// user name for etcd
        #[setting(Text "name", reload No)]
        cluster_lease_user: Option<String> = verbatim();

        /// file with that user's password
        #[setting(Path "file", reload No)]
        cluster_lease_password_file: Option<PathBuf> = optional(path);

        /// [`relay` or `mirror`](cluster.md#relay-or-mirror): a replica pushes to any one node, or
        /// to every node
        #[setting(Text "mode", default "relay", reload No)]
        cluster_mode: ClusterMode =
            one(one_of(&[("relay", ClusterMode::Relay), ("mirror", ClusterMode::Mirror)]));

        /// whether this node sends and accepts
        /// [copies of requests](cluster.md#copies-for-the-next-leader) for the next leader
        #[setting(Text "choice", default true, reload No)]
        cluster_copies: bool = one(boolean);

        /// longest wait for peers at startup; unless set, 40s if they have names
        #[setting(Text "duration", default SETTLE_MAX, reload No)]
        cluster_settle: Millis = one(duration);
    }

    "Process" {
        /// number of event loops, [pinned](performance.md#cores-and-locks) only if the process is
        /// confined to that many CPUs
        #[setting(Text "number", default "all", reload No)]
        cores: Option<usize> = one(unless(&["all", "auto"], number_up_to(CORES_LIMIT)));

        /// `uring`, `epoll`, or `auto`: io_uring where the kernel allows it (Linux 5.19 and later,
        /// best from 6.1 on), else epoll
        #[setting(Text "driver", default "auto", reload No)]
        driver: DriverChoice = one(one_of(&[
            ("auto", DriverChoice::Auto),
            ("uring", DriverChoice::Uring),
            ("epoll", DriverChoice::Epoll),
        ]));

        /// longest wait for requests in flight after SIGTERM or SIGINT; a second signal ends it
        #[setting(Text "duration", default "30s", reload Yes)]
        shutdown_timeout: Millis = one(duration);

        /// `text` or `json`
        #[setting(Text "format", default "text", reload No)]
        log_format: Format = one(one_of(&[("text", Format::Text), ("json", Format::Json)]));

        /// `error`, `warn`, `info` or `debug`
        #[setting(Text "level", default "info", reload Yes)]
        log_level: Level = one(one_of(&[
            ("info", Level::Info),
            ("error", Level::Error),
            ("warn", Level::Warn),
            ("debug", Level::Debug),
        ]));
    }
}

impl Cli {
    /// Adds the fault `what` for each given setting whose flag `is_refused`.
    pub fn reject(&self, is_refused: impl Fn(&str) -> bool, what: &str, faults: &mut Faults) {
        let given = SETTINGS.iter().filter(|it| (it.is_given)(self) && is_refused(&it.flag));
        given.for_each(|it| faults.add(&it.flag, what));
    }
}
