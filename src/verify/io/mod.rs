//! The commands themselves: they turn flags into a job, ask the servers about themselves, and print
//! the report.

mod access;
mod answer;
mod api;
mod histograms;
mod remote;
mod writer;

use std::io::Write as _;
use std::ops::Range;
use std::process::ExitCode;
use std::time::Instant;

use self::access::{Access, Headers, authorization};
use self::api::{QueryApi, api_url};
use self::remote::RemoteServers;
use self::writer::Writer;
use super::as_written::{AsWritten, TenantSplit};
use super::converted::BUCKET_LABELS;
use super::job::{Entry, Job, Mode, Replica, ReplicaConfig, Storage};
use super::selector::{Matcher, Selector, Test};
use super::senders::THANOS_DEFAULT_TENANT;
use super::series::{Labels, MINUTE_MS, UP};
use crate::admin::state::json_text;
use crate::base::text::plain;
use crate::base::time::parse_duration;
use crate::base::word::split_list;
use crate::cli::{Cli, Repair, Verify};
use crate::config::endpoint::EndpointSetting;
use crate::config::{Config, replica};
use crate::runtime::clock::unix_now;
use crate::wire::http::date::parse_rfc3339;
use crate::wire::http::tenant::labels_of_target;
use crate::wire::http::url::{Scheme, Url};

/// Exit code for a run that could not be made, or had to stop.
const STOPPED: u8 = 2;

pub fn verify(flags: &Verify) -> ExitCode {
    run(flags, None)
}

pub fn repair(flags: &Repair) -> ExitCode {
    run(&flags.comparison(), Some(flags))
}

fn run(flags: &Verify, repair: Option<&Repair>) -> ExitCode {
    let result = prepare(flags, repair).and_then(|(mut job, mut servers)| {
        let unreachable = ask_replicas(&mut job, &mut servers.replicas)?;
        let report = super::run::run(&job, unreachable, &mut servers);
        report.error(&job).map_or(Ok((job, report)), Err)
    });
    match result {
        Ok((job, report)) => {
            let text = if flags.json { json_text(&report.json(&job)) } else { report.text(&job) };
            let is_printed = std::io::stdout().write_all(text.as_bytes()).is_ok();
            if is_printed && report.is_ok(&job) { ExitCode::SUCCESS } else { ExitCode::FAILURE }
        }
        Err(message) => {
            eprintln!("highlander: {}", plain(&message));
            ExitCode::from(STOPPED)
        }
    }
}

/// Returns the job, as yet without its replicas.
fn prepare(flags: &Verify, repair: Option<&Repair>) -> Result<(Job, RemoteServers), String> {
    let mut job = job_of(flags, repair)?;
    let (url, ca_file) = (api_url(&flags.storage)?, flags.ca_file.as_deref());
    let mut access = Access::new(&url, storage_headers(flags)?, ca_file)?;
    let mut writer = None;
    if let Some(mut config) = config_of(flags, repair)? {
        // The writer must not apply them again.
        job.endpoint_rules = std::mem::take(&mut config.endpoints[0].relabel_rules);
        if job.replica_labels.is_empty() {
            job.replica_labels = config.recognition.listed_replica_labels();
        }
        let (endpoint, for_writes) =
            (&config.endpoints[0], share_tenant(flags, &config, &url, &mut access.headers)?);
        let of_endpoint = endpoint.headers.iter().map(|it| it.1.value().0);
        job.storage.header_values =
            for_writes.iter().map(|it| it.1.clone()).chain(of_endpoint).collect();
        job.storage.extra_labels =
            labels_of_target(&[b"?", &*endpoint.mount.query].concat()).collect();
        let started = Writer::start(&config, for_writes)?;
        if flags.endpoint_credentials || is_issuer_meant(endpoint, &url, &access.headers) {
            access = access.with_endpoint(&url, endpoint, started.credentials())?;
        }
        writer = (job.mode == Mode::Repair).then_some(started);
    }
    let login =
        authorization(flags.replica_user.as_deref(), flags.replica_password_file.as_deref())?;
    let replica = |text: &String| {
        let url = api_url(text)?;
        Ok::<_, String>(QueryApi::new(
            url.clone(),
            Access::new(&url, Vec::from_iter(login.clone()), ca_file)?,
        ))
    };
    let replicas = flags.replica.iter().map(replica).collect::<Result<_, _>>()?;
    let split = flags.split_tenant_label.clone().map(|label| {
        let header = access.headers.iter().find(|it| it.0.eq_ignore_ascii_case("thanos-tenant"));
        TenantSplit { label, tenant: header.map_or(THANOS_DEFAULT_TENANT, |it| &it.1).to_owned() }
    });
    let mut storage = QueryApi::new(url, access);
    let stores = storage.stores();
    let copy_labels = if stores.is_empty() { Vec::new() } else { storage.copy_labels() };
    storage.as_written = AsWritten { copy_labels, split };
    let listed = stores.iter().flat_map(|it| &it.label_sets).flat_map(Labels::iter);
    job.storage.listed_labels = listed.map(|it| it.0.to_owned()).collect();
    job.storage.dedup_interval = job.storage.dedup_interval.or_else(|| storage.dedup_interval());
    let lists_stores = !stores.is_empty();
    Ok((job, RemoteServers { storage, lists_stores, replicas, writer, shown: Instant::now() }))
}

fn job_of(flags: &Verify, repair: Option<&Repair>) -> Result<Job, String> {
    if flags.replica.is_empty() {
        return Err("name each replica with --replica".into());
    } else if repair.is_some_and(|it| it.rate == 0) {
        return Err("--rate must be 1 or more".into());
    }
    let selection = match (&flags.selector, repair) {
        (Some(text), _) => Selector::parse(text).map_err(|error| format!("--match: {error}"))?,
        (None, Some(_)) => Selector::default(),
        (None, None) => Selector::of_metric(UP),
    };
    let new_series = match repair.and_then(|it| it.new_series.as_deref()).map(str::trim) {
        None => None,
        Some("none") => Some(Labels::default()),
        Some(text) => Some(matchers("--new-series", text)?).map(|it| it.equalities()),
    };
    let dedup_interval = flags.storage_dedup.as_deref().map(|text| {
        let interval =
            parse_duration(text).ok().and_then(|it| i32::try_from(it.0).ok()).filter(|it| *it > 0);
        interval
            .map(i64::from)
            .ok_or_else(|| format!("--storage-dedup '{text}' is no duration such as 30s"))
    });
    let list =
        |texts: &[String]| texts.iter().flat_map(|it| split_list(it)).map(str::to_owned).collect();
    let storage_match =
        matchers("--storage-match", flags.storage_match.as_deref().unwrap_or_default())?;
    if repair.is_some() {
        check_whole_histograms("--match", &selection)?;
        check_whole_histograms("--storage-match", &storage_match)?;
    }
    Ok(Job {
        mode: repair
            .map_or(Mode::Verify, |it| if it.dry_run { Mode::DryRun } else { Mode::Repair }),
        span: span_of(flags)?,
        selection,
        storage_match,
        replica_labels: list(&flags.replica_labels),
        ignored_labels: flags.ignore_label.clone(),
        entries: flags.replica_entry.clone(),
        new_series,
        samples_per_second: repair.map_or(0, |it| it.rate),
        storage: Storage {
            free_labels: list(&flags.storage_label),
            dedup_interval: dedup_interval.transpose()?,
            ..Storage::default()
        },
        ..Job::default()
    })
}

/// Fails if a selector can tell one bucket of a histogram from another.
fn check_whole_histograms(flag: &str, selector: &Selector) -> Result<(), String> {
    let is_all_or_none = |it: &Matcher| it.test == Test::OneOf([String::new()].into());
    let is_of_buckets = |it: &&Matcher| BUCKET_LABELS.contains(&&*it.label) && !is_all_or_none(it);
    match selector.0.iter().find(is_of_buckets) {
        Some(matcher) => Err(format!(
            "{flag} selects buckets by {matcher}, and a histogram with only some of its buckets gives wrong \
             quantiles. Remove that matcher"
        )),
        None => Ok(()),
    }
}

/// Reads matchers that may lack their braces.
fn matchers(flag: &str, text: &str) -> Result<Selector, String> {
    let text = text.trim().trim_matches(['{', '}']);
    Selector::parse(&format!("{{{text}}}")).map_err(|error| format!("{flag}: {error}"))
}

/// Returns the time range that `--from` and `--to` select, in Unix milliseconds.
fn span_of(flags: &Verify) -> Result<Range<i64>, String> {
    let now = unix_now();
    let time = |flag: &str, text: &str| {
        let since_1970 = text
            .parse::<f64>()
            .ok()
            .filter(|it| (1e9..1e10).contains(it))
            .map(|it| (it * 1000.0) as i64);
        let before_now =
            if text == "now" { "0" } else { text.strip_prefix("now-").unwrap_or(text) };
        let ago = || parse_duration(before_now).ok().map(|span| now.before(span).0.max(0));
        let time = since_1970.or_else(|| Some(parse_rfc3339(text)?.0)).or_else(ago);
        time.ok_or_else(|| format!("{flag} '{text}' is no duration such as 2h, no time such as 2026-12-30T08:00:00Z, and no seconds since 1970"))
    };
    let to = time("--to", flags.to.as_deref().unwrap_or("3m"))?.min(now.0);
    let from = flags.from.as_ref().map_or(Ok(to - 60 * MINUTE_MS), |text| time("--from", text))?;
    if from < to {
        Ok(from..to)
    } else {
        Err("--from is not before --to, which is 3m ago by default".into())
    }
}

fn storage_headers(flags: &Verify) -> Result<Headers, String> {
    let mut headers =
        Vec::from_iter(authorization(flags.user.as_deref(), flags.password_file.as_deref())?);
    headers.extend(flags.tenant.clone().map(|tenant| ("X-Scope-OrgID".to_owned(), tenant)));
    for header in &flags.header {
        let (name, value) =
            header.0.split_once(':').ok_or("a --header is not written as Name: value")?;
        if header.0.contains(char::is_control) {
            return Err("a --header is not one line".into());
        }
        headers.push((name.trim().to_owned(), value.trim().to_owned()));
    }
    Ok(headers)
}

/// Returns a configuration with exactly one endpoint, unless the run needs none.
fn config_of(flags: &Verify, repair: Option<&Repair>) -> Result<Option<Config>, String> {
    let (config, remote) = (flags.config.clone(), repair.and_then(|it| it.remote.clone()));
    if config.is_none()
        && (flags.endpoint_credentials || flags.endpoint.is_some() && remote.is_none())
    {
        return Err("--endpoint and --endpoint-credentials need --config".into());
    } else if config.is_none() && remote.is_none() && repair.is_none_or(|it| it.dry_run) {
        return Ok(None);
    } else if remote.is_some() == config.is_some() {
        return Err("name the storage's URL for writes with --remote, or give --config".into());
    }
    let remote_ca_file =
        flags.ca_file.clone().filter(|_| remote.as_ref().is_some_and(|it| it.starts_with("https")));
    // Nothing listens, so the storage may have any port, and a queue any size. The node's flags,
    // which may have made the file valid, are not known here.
    let (listen, max_body) = (vec!["0.0.0.0:0".into()], Some("1KiB".into()));
    let cli = Cli { config, remote, remote_ca_file, listen, max_body, ..Cli::default() };
    let mut config = Config::from_cli(&cli).map_err(|faults| faults.join("; "))?;
    let names = Vec::from_iter(config.endpoints.iter().map(|it| it.name.clone())).join(", ");
    config.endpoints.retain(|it| flags.endpoint.as_ref().is_none_or(|name| it.name == *name));
    match config.endpoints.len() {
        1 => Ok(Some(config)),
        _ => Err(format!("choose one with --endpoint: {names}")),
    }
}

/// Gives the queries the endpoint's tenant, and returns the queries' headers that go with writes.
/// An endpoint of a configuration may be on another host, so it gets only the tenant's. On the same
/// host it gets the login too, unless it has its own: its senders then bring one.
fn share_tenant(
    flags: &Verify,
    config: &Config,
    storage: &Url,
    for_queries: &mut Headers,
) -> Result<Headers, String> {
    let is_tenant = |name: &str| config.recognition.tenant_headers.may_contain(name);
    let endpoint = &config.endpoints[0];
    let takes_login = (&endpoint.host, endpoint.tls.is_some())
        == (&storage.host, storage.scheme == Scheme::Https)
        && !endpoint.has_password()
        && endpoint.issuer.is_none();
    let is_login = |name: &str| takes_login && name.eq_ignore_ascii_case("authorization");
    let for_writes = for_queries
        .iter()
        .filter(|it| flags.config.is_none() || is_tenant(&it.0) || is_login(&it.0))
        .cloned()
        .collect();
    for (name, value) in endpoint.headers.iter().filter(|it| is_tenant(&it.0)) {
        match for_queries.iter().find(|it| it.0.eq_ignore_ascii_case(name)) {
            Some(given) if given.1 != value.value().0 => {
                return Err(format!(
                    "endpoint '{}' writes with another {name} than the queries are given",
                    endpoint.name
                ));
            }
            Some(_) => {}
            None => for_queries.push((name.clone(), value.value().0)),
        }
    }
    Ok(for_writes)
}

/// Returns whether the queries go to an endpoint's own server, which wants a signature or a token.
fn is_issuer_meant(endpoint: &EndpointSetting, url: &Url, headers: &Headers) -> bool {
    endpoint.issuer.is_some()
        && (&endpoint.host, endpoint.port, endpoint.tls.is_some())
            == (&url.host, url.port, url.scheme == Scheme::Https)
        && headers.iter().all(|it| !it.0.eq_ignore_ascii_case("authorization"))
}

/// Adds the replicas with their configurations to the job, and returns those that can't be asked.
fn ask_replicas(job: &mut Job, replicas: &mut [QueryApi]) -> Result<Vec<(usize, String)>, String> {
    let mut unreachable = Vec::new();
    for (place, api) in replicas.iter_mut().enumerate() {
        let text = api.config().unwrap_or_else(|error| {
            unreachable.push((place, error.message()));
            None
        });
        let shown =
            text.map(|it| replica::read(&it, &format!("the configuration of {}", api.name())));
        let entry = |it: replica::Entry| Entry {
            extra_labels: labels_of_target(it.url.as_bytes()).collect(),
            name: it.name.unwrap_or(it.url),
            rules: it.rules,
            omits_histograms: !it.sends_histograms,
        };
        let config = shown.transpose()?.map(|it| ReplicaConfig {
            external_labels: it.external_labels.into_iter().collect(),
            entries: it.entries.into_iter().map(entry).collect(),
        });
        job.replicas.push(Replica { name: api.name(), config });
    }
    Ok(unreachable)
}
