//! Settings of the program, parsed from the command line and the configuration file.
//!
//! Parsed, not validated: a `Config` can't hold a zero tick or a password without a user. All
//! errors are reported at once.

pub mod address;
mod authorization;
mod cluster;
pub mod endpoint;
mod etcd;
pub mod faults;
pub mod file;
mod forward_proxy;
mod headers;
pub mod issuer;
mod keys;
pub mod named_files;
mod odd_settings;
mod paths;
pub mod queue;
mod relabel;
mod remote_write;
pub mod replica;
mod section;
mod sources;
pub mod tls;
mod unset;
pub mod web;
mod yaml;

use std::net::SocketAddr;
use std::path::PathBuf;

use crate::admin::state::RepairSettings;
use crate::base::limits::MESSAGE_BYTES_MAX;
use crate::base::limits::{
    BODY_BYTES_MAX, CONNECTIONS_MAX, CORES_LIMIT, COVERAGE_PERCENT_MIN, DECODED_BYTES_MAX,
    GAP_WAIT, GROUPS_CONFIGURABLE_MAX, GROUPS_MAX, HOLD_BYTES_MAX, HOLD_DIR_BYTES_MAX, HOLD_WINDOW,
    LARGE_BODIES_BYTES_MAX, SOURCES_CONFIGURABLE_MAX, SOURCES_MAX,
};
use crate::base::text::{plain, shortened};
use crate::base::time::Millis;
use crate::base::word::{normalize_keyword, split_list};
use crate::cli::Cli;
use crate::election::expiry::Expiry;
use crate::election::source::MergeMode;
use crate::runtime::driver::DriverChoice;
use crate::runtime::log::{Format, Level};
use crate::runtime::process::memory_limit;
use crate::sender::identity::IdentityConfig;
use crate::wire::http::rewrite::EndpointPath;
use crate::wire::http::storage_path::is_named_as_write;
use crate::wire::http::url::{Url, UrlFault, redacted};
use address::{ADMIN_PORT, PORT, address};
pub use cluster::Cluster;
use endpoint::{EndpointSetting, TIMEOUT};
use faults::Faults;
use file::ConfigFile;
use queue::Delivery;
use relabel::Occasion;
pub use tls::TlsSettingFault;

/// Listener for metrics, health checks and operator commands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Admin {
    pub address: SocketAddr,
    /// File with the access rules, see [`web`]; without one everybody has access.
    pub web: Option<PathBuf>,
}

/// `--hold-dir`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HoldDirSetting {
    /// The program chooses a directory, if it has use for one.
    Own,
    None,
    At(PathBuf),
}

/// All validated settings, from the command line and the configuration file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Addresses of the listeners; at least one.
    pub listen: Vec<SocketAddr>,
    /// File with the access rules of sources, see [`web`]; without one everybody may push.
    pub web: Option<PathBuf>,
    /// Paths that the data port passes on whatever they do, `--allow-paths`.
    pub allowed_paths: Vec<String>,
    pub admin: Option<Admin>,
    /// The storages to send to; at least one.
    pub endpoints: Vec<EndpointSetting>,
    /// The configuration file, if the endpoints are those of its `remote_write`.
    pub endpoints_file: Option<PathBuf>,
    /// Interval between two checks for silent sources.
    pub health_tick: Millis,
    /// How long a source may be silent before it counts as lost.
    pub expiry: Expiry,
    /// Name of this instance, sent as `X-Highlander-Instance`.
    pub instance_id: String,
    /// How requests are assigned to sources and groups.
    pub recognition: IdentityConfig,
    pub body_bytes_max: usize,
    /// `--merge`: whether and how standbys fill in what the promoted source misses.
    pub merge: MergeMode,
    /// Longest time that a sample waits for another source.
    pub hold_window: Millis,
    /// Longest time that the promoted source waits while standbys fill a gap of its own.
    pub gap_wait: Millis,
    /// How long a source that has started yields to an older one, `--failback-delay`. `None`: that
    /// depends on whether its group has rules.
    pub failback_delay: Option<Millis>,
    /// Memory for ledgers and held requests.
    pub hold_bytes_max: usize,
    /// Folder in which held requests outlive the process.
    pub hold_dir: HoldDirSetting,
    pub hold_dir_bytes_max: usize,
    /// Size limit of a decompressed body.
    pub decoded_bytes_max: usize,
    /// Largest age of a promoted source's newest sample, `None` for any.
    pub lag_max: Option<Millis>,
    /// `--min-coverage`, in percent.
    pub coverage_min: usize,
    /// File that keeps the promoted sources over a restart.
    pub state: Option<PathBuf>,
    pub connections_max: usize,
    pub groups_max: usize,
    /// Most sources of one group.
    pub sources_max: usize,
    /// Number of CPU cores that serve requests, `None` for all.
    pub cores: Option<usize>,
    /// Whether the event loops use io_uring or epoll.
    pub driver: DriverChoice,
    /// How long a shutdown waits for requests in flight.
    pub shutdown_timeout: Millis,
    pub log_format: Format,
    pub log_level: Level,
    /// The cluster settings, or `None` for a standalone node.
    pub cluster: Option<Cluster>,
    /// Warnings about risky settings, logged once at startup.
    pub warnings: Vec<String>,
    /// The warnings about settings that are hardly meant, which the status shows too.
    pub odd_settings: Vec<String>,
}

impl Config {
    /// Reads the command line and the file that it names; flags win over the file. On failure,
    /// returns every fault, with its flag or its line in the file.
    pub fn from_cli(flags: &Cli) -> Result<Config, Vec<String>> {
        Config::read(flags, Occasion::Start, random_id).map_err(sanitize_errors)
    }

    /// Like [`Config::from_cli`], and also refuses what a start would only ignore.
    pub fn checked(flags: &Cli) -> Result<Config, Vec<String>> {
        Config::read(flags, Occasion::Check, random_id).map_err(sanitize_errors)
    }

    /// Reads the configuration again for a reload. A generated instance ID is kept.
    pub fn read_again(&self, flags: &Cli) -> Result<Config, Vec<String>> {
        Config::read(flags, Occasion::Check, || self.instance_id.clone()).map_err(sanitize_errors)
    }

    fn read(
        flags: &Cli,
        occasion: Occasion,
        unnamed: impl FnOnce() -> String,
    ) -> Result<Config, Vec<String>> {
        let mut faults = Faults::of_file(flags.config.as_deref().unwrap_or_default());
        let file = flags.config.as_deref().and_then(|path| ConfigFile::open(path, &mut faults));
        let mut cli = flags.clone();
        keys::expand_paths(&mut cli, &mut faults);
        for list in [
            &mut cli.listen,
            &mut cli.trusted_proxies,
            &mut cli.tenant_headers,
            &mut cli.replica_labels,
            &mut cli.group_labels,
        ] {
            *list = list.iter().flat_map(|text| keys::values(text)).collect();
        }
        if let Some(file) = &file {
            file.fill(&mut cli, &mut faults);
        }
        let has_replica_labels = !cli.replica_labels.is_empty();
        clear_defaults(&mut cli);
        let cli = &cli;
        let source_rules =
            file.as_ref().map(|file| file.source_rules(&mut faults)).unwrap_or_default();
        let has_endpoints =
            flags.remote.is_none() && file.as_ref().is_some_and(ConfigFile::has_endpoints);
        if file.is_some() && !has_endpoints && cli.remote.is_none() {
            faults.warn(format!("no storage is configured, so Highlander writes to {DEFAULT_REMOTE}. Add remote_write to the file, or give --remote"));
        }
        let mut config = Config {
            listen: listen(&cli.listen, &mut faults),
            web: web_config(cli, &mut faults),
            allowed_paths: endpoint::listed_paths("--allow-paths", &cli.allow_paths, &mut faults),
            admin: admin(cli, &mut faults),
            endpoints: endpoints(flags, cli, file.as_ref(), &mut faults),
            endpoints_file: flags
                .config
                .as_ref()
                .filter(|_| has_endpoints)
                .and_then(|it| std::path::absolute(it).ok()),
            health_tick: faults.duration("--health-tick", &cli.health_tick, 1000),
            expiry: Expiry {
                expiry: faults.duration("--health-expiry", &cli.health_expiry, 5000),
                expiry_max: faults.duration("--health-expiry-max", &cli.health_expiry_max, 90_000),
            },
            instance_id: instance_id(cli.instance_id.as_deref(), unnamed, &mut faults),
            recognition: sources::identity_config(cli, source_rules, &mut faults),
            body_bytes_max: faults.size("--max-body", &cli.max_body, BODY_BYTES_MAX),
            merge: faults.choice(
                "--merge",
                &cli.merge,
                &[
                    ("series", MergeMode::Series),
                    ("source", MergeMode::Source),
                    ("off", MergeMode::Off),
                ],
            ),
            hold_window: faults.duration("--hold-window", &cli.hold_window, HOLD_WINDOW.0),
            gap_wait: faults.duration("--gap-wait", &cli.gap_wait, GAP_WAIT.0),
            failback_delay: cli
                .failback_delay
                .is_some()
                .then(|| faults.duration_or_zero("--failback-delay", &cli.failback_delay)),
            hold_bytes_max: faults.size(
                "--hold-memory",
                &cli.hold_memory,
                // The other half is for requests in flight, the label cache and the allocator.
                memory_limit().map_or(HOLD_BYTES_MAX, |it| HOLD_BYTES_MAX.min(it / 2)),
            ),
            hold_dir: match cli.hold_dir.as_deref() {
                None => HoldDirSetting::Own,
                Some(text) if keys::is_none(text) => HoldDirSetting::None,
                Some(path) => HoldDirSetting::At(path.into()),
            },
            hold_dir_bytes_max: faults.size(
                "--hold-dir-size",
                &cli.hold_dir_size,
                HOLD_DIR_BYTES_MAX,
            ),
            decoded_bytes_max: faults.size("--max-decoded", &cli.max_decoded, DECODED_BYTES_MAX),
            lag_max: cli
                .max_lag
                .as_ref()
                .map(|lag| faults.duration("--max-lag", &Some(lag.clone()), 60_000)),
            coverage_min: faults.percent("--min-coverage", &cli.min_coverage, COVERAGE_PERCENT_MIN),
            state: paths::state(cli.state.as_deref(), &mut faults),
            connections_max: faults
                .number("--max-connections", &cli.max_connections)
                .unwrap_or(CONNECTIONS_MAX),
            groups_max: faults.bounded_number(
                "--max-groups",
                &cli.max_groups,
                (GROUPS_MAX, GROUPS_CONFIGURABLE_MAX),
            ),
            sources_max: faults.bounded_number(
                "--max-sources",
                &cli.max_sources,
                (SOURCES_MAX, SOURCES_CONFIGURABLE_MAX),
            ),
            cores: cli
                .cores
                .as_ref()
                .map(|_| faults.bounded_number("--cores", &cli.cores, (1, CORES_LIMIT))),
            driver: faults.choice(
                "--driver",
                &cli.driver,
                &[
                    ("auto", DriverChoice::Auto),
                    ("uring", DriverChoice::Uring),
                    ("epoll", DriverChoice::Epoll),
                ],
            ),
            shutdown_timeout: faults.duration("--shutdown-timeout", &cli.shutdown_timeout, 30_000),
            log_format: faults.choice(
                "--log-format",
                &cli.log_format,
                &[("text", Format::Text), ("json", Format::Json)],
            ),
            log_level: faults.choice(
                "--log-level",
                &cli.log_level,
                &[
                    ("info", Level::Info),
                    ("error", Level::Error),
                    ("warn", Level::Warn),
                    ("debug", Level::Debug),
                ],
            ),
            cluster: cluster::cluster(cli, &mut faults),
            warnings: Vec::new(),
            odd_settings: Vec::new(),
        };
        if !has_replica_labels {
            sources::use_default_replica_labels(&mut config.recognition, &config.endpoints);
        }
        if config.body_bytes_max > LARGE_BODIES_BYTES_MAX {
            let max = LARGE_BODIES_BYTES_MAX >> 20;
            faults.add("--max-body", format_args!("is more than the {max}MiB for all bodies"));
        }
        let deliveries = config.endpoints.iter().map(|endpoint| &endpoint.delivery);
        queue::reject_small_queues(deliveries, config.body_bytes_max, &mut faults);
        refuse_hold_dir(&config, cli, &mut faults);
        let has_no_key = config.cluster.is_some() && cli.cluster_key_file.is_none();
        if config.web.is_some() && has_no_key {
            let what = "needs --cluster-key-file in a cluster: without a key, anybody on the network can pose as a node";
            faults.add("--web-config", what);
        }
        if config.cluster.is_some() && config.groups_max > GROUPS_MAX {
            let what = format!("is more than the {GROUPS_MAX} that a cluster can have");
            faults.add("--max-groups", what);
        }
        let is_of_file = flags.remote.is_none() && faults.is_in_file("remote_write");
        let url_of = |index| match is_of_file {
            true => format!("remote_write[{index}].url"),
            false => "--remote".to_owned(),
        };
        refuse_clashes(&config, url_of, &mut faults);
        config.odd_settings = odd_settings::find(
            &cli.replica_labels,
            [
                ("--hold-window", config.hold_window),
                ("--health-tick", config.health_tick),
                ("--health-expiry", config.expiry.expiry),
            ],
            [
                ("--hold-memory", config.hold_bytes_max),
                ("--max-body", config.body_bytes_max),
                ("--max-decoded", config.decoded_bytes_max),
            ],
        );
        for (index, endpoint) in config.endpoints.iter_mut().enumerate() {
            let rules = (&*format!("remote_write[{index}]"), &mut endpoint.relabel_rules);
            let warnings =
                relabel::check_replica_labels(rules, &cli.replica_labels, (occasion, &mut faults));
            config.odd_settings.extend(warnings);
        }
        warn_of_direct_endpoints(&config, &mut faults);
        config.warnings = [faults.warnings(), config.odd_settings.clone()].concat();
        if faults.are_none() { Ok(config) } else { Err(faults.into_all()) }
    }

    /// Returns what the status needs to offer a `repair` command.
    pub fn repair_settings(&self) -> RepairSettings {
        let remote = self.endpoints.first().filter(|it| !it.is_trial && !it.url.contains("***"));
        let with_login = self.endpoints.iter().filter(|it| {
            it.has_password() || it.tls.iter().any(|tls| tls.pems().iter().any(Option::is_some))
        });
        let ca_file = self.endpoints.first().and_then(|it| it.tls.as_ref()?.ca_file.as_ref());
        RepairSettings {
            file: self.endpoints_file.as_ref().map(|it| it.display().to_string()),
            endpoints: self.endpoints.iter().map(|it| it.name.clone()).collect(),
            remote: remote
                .map(|it| (it.url.clone(), matches!(it.mount.path, EndpointPath::Prefix(_)))),
            replica_labels: self.recognition.listed_replica_labels(),
            group_labels: self.recognition.group_labels.names().to_vec(),
            tenant_headers: self.recognition.tenant_headers.clone(),
            with_login: with_login.map(|it| it.name.clone()).collect(),
            ca_file: ca_file.map(|it| it.display().to_string()),
            has_user: self.endpoints.first().is_some_and(|it| it.authorization.is_some()),
        }
    }

    /// Returns the URLs of the endpoints without secrets, and the folders of their queues.
    pub fn remotes(&self) -> impl Iterator<Item = String> {
        self.endpoints.iter().map(|endpoint| match &endpoint.delivery {
            Delivery::Direct => endpoint.url.clone(),
            Delivery::Queued(queue) => {
                format!("{} (queued in {})", endpoint.url, queue.dir.display())
            }
        })
    }
}

fn warn_of_direct_endpoints(config: &Config, faults: &mut Faults) {
    let has_disk = config.hold_dir != HoldDirSetting::None;
    let has_no_queue = |it: &&EndpointSetting| {
        it.delivery == Delivery::Direct && !(it.queues_in_outage && has_disk)
    };
    let direct = config.endpoints.iter().filter(has_no_queue);
    if let names @ [_, _, ..] = &Vec::from_iter(direct.map(|it| format!("'{}'", it.name)))[..] {
        faults.warn(format!(
            "the endpoints {} have no queue, so one that is slow, down or rate-limited delays the \
             others. To end this, give it 'delivery: queued' and a queue.dir",
            names.join(", ")
        ));
    }
}

/// Unsets options whose value only spells out the default, such as `--cores all` or `auto`.
fn clear_defaults(cli: &mut Cli) {
    let defaults = [
        (&mut cli.max_lag, ["never", "off"]),
        (&mut cli.cores, ["all", "auto"]),
        (&mut cli.admin, ["none", "off"]),
        (&mut cli.state, ["none", "off"]),
    ];
    for (field, words) in defaults {
        if field.as_deref().is_some_and(|text| words.contains(&&*text.trim().to_lowercase())) {
            *field = None;
        }
    }
    for list in [
        &mut cli.trusted_proxies,
        &mut cli.tenant_headers,
        &mut cli.replica_labels,
        &mut cli.group_labels,
        &mut cli.allow_paths,
    ] {
        list.retain(|text| normalize_keyword(text) != "none");
    }
    cli.replica_labels.retain(|text| split_list(text).next().is_some());
}

fn listen(texts: &[String], faults: &mut Faults) -> Vec<SocketAddr> {
    let default = ["0.0.0.0:9091".to_owned()];
    let texts = if texts.is_empty() { &default[..] } else { texts };
    let mut found = Vec::new();
    for (index, text) in texts.iter().enumerate() {
        match address(text, PORT) {
            Ok(address) => {
                match found.iter().find(|before| address::overlap(**before, address)) {
                    Some(same) if *same == address => {
                        faults.add_item("--listen", index, format_args!("'{text}' is given twice"));
                    }
                    Some(other) => {
                        let what = format!("'{text}' and '{other}' have an address in common");
                        faults.add_item("--listen", index, what);
                    }
                    None => {}
                }
                found.push(address);
            }
            Err(fault) => faults.add_item("--listen", index, fault),
        }
    }
    found
}

/// Rejects listeners with overlapping addresses, and endpoints that point at this proxy itself.
fn refuse_clashes(config: &Config, url_of: impl Fn(usize) -> String, faults: &mut Faults) {
    let mut listen = config.listen.iter();
    if let Some(Admin { address, .. }) = config.admin
        && let Some(other) = listen.find(|other| address::overlap(**other, address))
    {
        let what = format!("'{address}' and '{other}' of --listen have an address in common");
        faults.add("--admin", what);
    }
    for (index, endpoint) in config.endpoints.iter().enumerate() {
        let points_to_listener =
            |at: &SocketAddr| address::points_to_listener(&endpoint.host, endpoint.port, *at);
        if let Some(own) =
            config.listen.iter().find(|at| points_to_listener(at) && !endpoint.is_trial)
        {
            let url = &endpoint.url;
            let what = format!("'{url}' is this program itself, which listens on {own}");
            faults.add(&url_of(index), what);
        }
    }
}

/// Checks `--hold-dir` and `--hold-dir-size`, and adds a fault for each problem.
fn refuse_hold_dir(config: &Config, cli: &Cli, faults: &mut Faults) {
    if config.hold_dir == HoldDirSetting::None {
        if cli.hold_dir_size.is_some() {
            faults.add("--hold-dir-size", "has no effect with --hold-dir none");
        }
        return;
    }
    if let HoldDirSetting::At(dir) = &config.hold_dir
        && let Err(why) = paths::judge_hold_dir(dir, &config.endpoints)
    {
        faults.add("--hold-dir", why);
    }
    if config.hold_dir_bytes_max / 2 < config.body_bytes_max {
        faults.add(
            "--hold-dir-size",
            "is less than twice --max-body: a large request would never fit",
        );
    }
}

/// Checks the access rules of sources.
fn web_config(cli: &Cli, faults: &mut Faults) -> Option<PathBuf> {
    let path = cli.web_config.as_ref()?;
    match web::rules(path, None) {
        Err(found) => found.iter().for_each(|fault| faults.add("--web-config", fault)),
        Ok(rules) if rules.tls.is_none() && !rules.users.is_empty() => {
            let clear =
                "--web-config has users and no TLS: passwords cross the network in plain text";
            faults.warn(clear);
        }
        Ok(_) => {}
    }
    Some(path.into())
}

fn admin(cli: &Cli, faults: &mut Faults) -> Option<Admin> {
    let web = cli.admin_web_config.as_ref().map(PathBuf::from);
    let asks = match cli.admin_web_config.as_deref().map(|path| web::rules(path, None)) {
        None => false,
        Some(Ok(rules)) => rules.requires_identity,
        Some(Err(found)) => {
            found.iter().for_each(|fault| faults.add("--admin-web-config", fault));
            true
        }
    };
    let Some(text) = &cli.admin else {
        if web.is_some() {
            faults.add("--admin-web-config", "needs --admin");
        }
        return None;
    };
    let address = address(text, ADMIN_PORT).map_err(|fault| faults.add("--admin", fault)).ok()?;
    if !address.ip().is_loopback() && !asks {
        let others = "--admin can be reached from other machines without a login. To require one, add users or client certificates to --admin-web-config";
        faults.warn(others);
    }
    Some(Admin { address, web })
}

/// Returns the endpoints of the file, unless the command line names one.
fn endpoints(
    flags: &Cli,
    cli: &Cli,
    file: Option<&ConfigFile>,
    faults: &mut Faults,
) -> Vec<EndpointSetting> {
    let timeout = faults.duration("--remote-timeout", &cli.remote_timeout, TIMEOUT.0);
    remote_write::reject_short_timeout("--remote-timeout", timeout, faults);
    let written = file.and_then(|file| file.endpoints(timeout, faults));
    let Some(written) = written.filter(|_| flags.remote.is_none()) else {
        if file.is_some_and(ConfigFile::has_endpoints) {
            faults.warn("--remote overrules remote_write of the file");
        }
        let at = remote(cli.remote.as_deref(), faults);
        // Skip the TLS flags if the URL is invalid, because it is unknown whether it is https.
        let https_host = at.tls.is_some().then_some(at.host.as_str());
        let is_read = !at.url.is_empty();
        let tls = is_read.then(|| tls::from_flags(cli, https_host, faults)).flatten();
        let endpoint = EndpointSetting {
            authorization: authorization::from_flags(cli, faults),
            lent_paths: endpoint::listed_paths(
                "--remote-lend-credentials-to",
                &cli.remote_lend_credentials_to,
                faults,
            ),
            tls,
            remote_timeout: timeout,
            ..at
        };
        return vec![endpoint];
    };
    let of_remote = [
        ("--remote", cli.remote.is_some()),
        ("--remote-user", cli.remote_user.is_some()),
        ("--remote-lend-credentials-to", !cli.remote_lend_credentials_to.is_empty()),
        ("--remote-password", cli.remote_password.is_some()),
        ("--remote-password-file", cli.remote_password_file.is_some()),
    ];
    let what = "excludes remote_write: write url, basic_auth and tls_config there";
    faults.reject_given(&[&of_remote[..], &tls::given(cli)].concat(), what);
    paths::refuse_folders(&written, faults);
    let path = |index: usize, key: &str| format!("remote_write[{index}].{key}");
    for (index, endpoint) in written.iter().enumerate() {
        let client = endpoint.tls.as_ref().map(|tls| tls.client(&endpoint.host));
        for fault in client.and_then(Result::err).unwrap_or_default() {
            faults.add(&path(index, &format!("tls_config.{}", fault.key)), fault.what);
        }
        if endpoint.tls.as_ref().is_some_and(|tls| tls.insecure_skip_verify) {
            let path = path(index, "tls_config");
            faults.warn(format!(
                "{path}: insecure_skip_verify: the storage's certificate is not checked, so anybody on the network can pose as the storage"
            ));
        }
    }
    written
}

/// Prometheus' own address, as in the original Highlander.
const DEFAULT_REMOTE: &str = "http://localhost:9090";

/// Parses `--remote` into an endpoint with default settings.
fn remote(text: Option<&str>, faults: &mut Faults) -> EndpointSetting {
    let text = text.unwrap_or(DEFAULT_REMOTE).trim();
    if text.eq_ignore_ascii_case("none") {
        return EndpointSetting::trial();
    }
    let why = match Url::parse(text) {
        Ok(url) => {
            let path = url.path.trim_end_matches('/');
            // A whole write path is copied from a `remote_write` entry, and gets no sender's path.
            let path = match is_named_as_write(path) {
                true => EndpointPath::Fixed(path.into()),
                false => EndpointPath::Prefix(path.into()),
            };
            return EndpointSetting::at(text, url, path);
        }
        Err(UrlFault::Credentials) => {
            "holds credentials: use --remote-user and --remote-password-file".to_owned()
        }
        Err(why) => why.to_string(),
    };
    faults.add("--remote", format_args!("'{}' {why}", redacted(text)));
    EndpointSetting::placeholder()
}

/// Validates `--instance-id`, or calls `unnamed` for a default if it is not given.
fn instance_id(
    text: Option<&str>,
    unnamed: impl FnOnce() -> String,
    faults: &mut Faults,
) -> String {
    let Some(text) = text else { return unnamed() };
    let is_header_value = text.bytes().all(|byte| byte.is_ascii_graphic() || byte == b' ');
    if text.is_empty() || text.len() > 128 || !is_header_value || text.trim() != text {
        faults.add("--instance-id", "is not 1 to 128 visible ASCII characters");
    }
    text.to_owned()
}

fn random_id() -> String {
    let mut bytes = [0; 8];
    // Early at boot, the kernel has no random numbers yet. The process ID still distinguishes
    // nodes.
    if rustix::rand::getrandom(&mut bytes, rustix::rand::GetRandomFlags::empty()).is_err() {
        bytes = u64::from(std::process::id()).to_be_bytes();
    }
    format!("{:016x}", u64::from_be_bytes(bytes))
}

#[cfg(test)]
#[path = "config_tests.rs"]
mod tests;

/// Truncates and sanitises error messages for a terminal, because they quote arbitrary user input.
fn sanitize_errors(faults: Vec<String>) -> Vec<String> {
    faults.iter().map(|fault| plain(&shortened(fault, MESSAGE_BYTES_MAX)).into_owned()).collect()
}
