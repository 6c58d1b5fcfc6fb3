//! The `highlander repair` command that the status offers for a loss.
//!
//! It names today's storages, also for a loss from before a reload.

use jiff::tz::TimeZone;
use percent_encoding::percent_decode_str;

use crate::admin::state::{AdminState, RepairSettings, lossy_text};
use crate::base::text::shell_word;
use crate::base::time::{Millis, UnixMillis};
use crate::election::source::GroupName;
use crate::incidents::loss_list::Loss;
use crate::wire::http::credentials::{Fingerprint, is_credential};
use crate::wire::http::tenant::TenantHeaders;

/// A loss may have the times of its requests, which come after their scrapes.
const MARGIN: Millis = Millis(120_000);

/// What this node knows about a loss's group.
#[derive(Debug, Default)]
struct Senders {
    path: Option<String>,
    /// The parameters of the senders' URL that choose a database, without `?`.
    database: String,
    /// The group is named after its values of `--group-labels`.
    is_labelled: bool,
    replicas: usize,
    /// The senders' own `Authorization`, which is passed on unless the endpoint has one.
    login: Fingerprint,
}

/// When a source was sending.
#[derive(Clone, Copy)]
struct Life {
    /// `None` while it is lost.
    live_since: Option<Millis>,
    last_heard: Millis,
}

/// Returns whether all known senders of a loss's group are agents, which have nothing to copy from.
pub fn is_of_agents(state: &AdminState, loss: &Loss) -> bool {
    let name = loss.group.as_ref().map(GroupName::of_labels);
    let Some(group) = name.and_then(|it| state.groups.all().get(&it).cloned()) else {
        return false;
    };
    let seats = state.groups.seats_of(&state.groups.first_seat(&group));
    let sources = seats.iter().flat_map(|it| it.sources().all.clone());
    let mut writers = sources.filter(|it| !it.is_reader()).peekable();
    writers.peek().is_some() && writers.all(|it| it.is_agent())
}

/// Returns the command, and a sentence about what the operator must add.
pub fn of(state: &AdminState, loss: &Loss) -> (String, String) {
    let name = loss.group.as_ref().map(GroupName::of_labels).unwrap_or_default();
    let group = state.groups.all().get(&name).cloned();
    let sources = group.as_ref().map(|it| it.sources().all.clone()).unwrap_or_default();
    let destination = sources.iter().find_map(|it| it.destinations.recent(state.clock.now()).pop());
    let first_seat = group.and_then(|it| it.parent_group.clone()).unwrap_or(name);
    let writers = sources.iter().filter(|it| !it.is_reader());
    let senders =
        Senders {
            database: destination.as_ref().map(|it| it.database_parameters()).unwrap_or_default(),
            path: destination.map(|it| lossy_text(it.path()).into_owned()),
            is_labelled: (state.ledgers.context.values.all.lock_blocking().groups)
                .is_own(&first_seat.tenant, &first_seat.group),
            replicas: count_replicas(&Vec::from_iter(writers.map(|it| Life {
                live_since: it.live_since(),
                last_heard: it.presence().last_heard,
            }))),
            login: sources.iter().find_map(|it| it.credentials.current()).unwrap_or_default()[0],
        };
    offer(&state.repair_settings.load(), loss, &first_seat.labels(), &senders)
}

/// Counts a group's servers. A source that has appeared after another's end has taken its place, as
/// after a change of name or address.
fn count_replicas(sources: &[Life]) -> usize {
    let mut ends =
        Vec::from_iter(sources.iter().filter(|it| it.live_since.is_none()).map(|it| it.last_heard));
    let mut starts = Vec::from_iter(sources.iter().filter_map(|it| it.live_since));
    ends.sort_unstable();
    starts.sort_unstable();
    let mut ends = ends.into_iter().peekable();
    let replaced = starts.iter().filter(|start| ends.next_if(|end| end <= start).is_some());
    sources.len() - replaced.count()
}

fn offer(
    settings: &RepairSettings,
    loss: &Loss,
    (tenant, group): &(String, String),
    senders: &Senders,
) -> (String, String) {
    let mut needs =
        "Replace each URL: --storage is the storage's address for queries, and there is \
                     one --replica for each Prometheus server of the group."
            .to_owned();
    let mut flags =
        vec![("from", time(loss.from.before(MARGIN))), ("to", time(loss.to.after(MARGIN)))];
    if let Some(file) = &settings.file {
        flags.push(("config", file.clone()));
    }
    // A reload may have removed the loss's endpoint.
    let endpoint = loss.endpoint.as_ref().filter(|it| settings.endpoints.contains(it));
    if let (Some(_), [first, _, ..]) = (&settings.file, &settings.endpoints[..]) {
        flags.push(("endpoint", endpoint.unwrap_or(first).clone()));
        needs.extend(endpoint.is_none().then_some(" Run it again for each other --endpoint."));
    }
    if !settings.replica_labels.is_empty() {
        flags.push(("replica-labels", settings.replica_labels.join(",")));
    }
    match tenant_flags(tenant, &settings.tenant_headers) {
        Some(of_tenant) => flags.extend(of_tenant),
        None => needs += &format!(" The storage's URLs or login must name the tenant {tenant}."),
    }
    if !senders.database.is_empty() {
        needs += &format!(" The storage's URLs must name the database {}.", senders.database);
    }
    let values = Vec::from_iter(group.split('/'));
    if senders.is_labelled && !group.is_empty() && values.len() == settings.group_labels.len() {
        let matchers =
            settings.group_labels.iter().zip(values).map(|(name, it)| format!("{name}={it:?}"));
        flags.push(("storage-match", Vec::from_iter(matchers).join(",")));
    }
    let endpoint = endpoint.or(settings.endpoints.first());
    let has_own_login =
        settings.file.is_some() && endpoint.is_some_and(|it| settings.with_login.contains(it));
    if !has_own_login {
        needs += login(settings, senders, &mut flags);
    }
    flags.push(("storage", "URL".into()));
    if settings.file.is_none() {
        let remote = settings.remote.as_ref().and_then(|(url, is_prefix)| match is_prefix {
            true => Some(format!("{}{}", url.trim_end_matches('/'), senders.path.as_ref()?)),
            false => Some(url.clone()),
        });
        needs
            .extend(remote.is_none().then_some(" --remote is the storage's URL for remote write."));
        let mark = if senders.database.is_empty() { "" } else { "?" };
        let remote = remote.map(|url| format!("{url}{mark}{}", senders.database));
        flags.push(("remote", remote.unwrap_or_else(|| "URL".into())));
    }
    flags.extend(vec![("replica", "URL".into()); senders.replicas.max(2)]);
    let words = flags.iter().map(|(flag, value)| format!(" --{flag} {}", shell_word(value)));
    needs += " Run it a few minutes after the loss, and then acknowledge the loss.";
    let credentials = if has_own_login { " --endpoint-credentials" } else { "" };
    (format!("highlander repair{}{credentials}", String::from_iter(words)), needs)
}

/// Adds the flags of the storage's login, and returns the sentence about their placeholders.
fn login(
    settings: &RepairSettings,
    senders: &Senders,
    flags: &mut Vec<(&str, String)>,
) -> &'static str {
    flags.extend(
        settings.ca_file.clone().filter(|_| settings.file.is_none()).map(|it| ("ca-file", it)),
    );
    let (user, password) = (("user", "NAME".into()), ("password-file", "FILE".into()));
    if settings.has_user && settings.file.is_none() || matches!(senders.login, Fingerprint::User(_))
    {
        flags.extend([user, password]);
        " NAME is the storage's user, and FILE has its password."
    } else if senders.login != Fingerprint::Absent {
        flags.push(password);
        " FILE has the storage's token."
    } else {
        " If the storage needs a login, add --user and --password-file."
    }
}

/// Returns `None` for a tenant that is not named by headers alone, or is named by a secret.
fn tenant_flags(tenant: &str, headers: &TenantHeaders) -> Option<Vec<(&'static str, String)>> {
    if !headers.looks_like_composite_name(tenant.as_bytes()) {
        // A sender has chosen this text, so its `&` and `=` must not become further headers.
        return Some(Vec::from_iter((!tenant.is_empty()).then(|| ("tenant", tenant.into()))));
    }
    let flag = |part: &str| {
        let (header, value) = part.split_once('=')?;
        let value = percent_decode_str(value).decode_utf8().ok()?;
        let is_known = headers.contain(header.as_bytes()) && !is_credential(header);
        (is_known && !value.contains(char::is_control))
            .then(|| ("header", format!("{header}: {value}")))
    };
    tenant.split('&').map(flag).collect()
}

fn time(at: UnixMillis) -> String {
    let at = at.timestamp().to_zoned_datetime(TimeZone::system());
    let format = if at.offset().is_zero() { "%FT%TZ" } else { "%FT%T%:z" };
    at.strftime(format).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::incidents::loss_list::LossCause;

    /// Returns the command behind its times.
    fn flags(settings: &RepairSettings, tenant: &str, senders: &Senders) -> (String, String) {
        let loss = Loss::new(LossCause::Late, String::new(), UnixMillis(1_800_000_000_000));
        let (command, needs) = offer(settings, &loss, &(tenant.into(), "eu/it's".into()), senders);
        assert!(command.starts_with("highlander repair --from 2027-01-1"), "{command}");
        (command.splitn(7, ' ').last().unwrap_or_default().into(), needs)
    }

    #[test]
    fn the_command_has_all_that_the_flags_tell() {
        let settings = RepairSettings {
            remote: Some(("http://mimir:8080/".into(), true)),
            replica_labels: vec!["__replica__".into()],
            group_labels: vec!["region".into(), "cluster".into()],
            ..RepairSettings::default()
        };
        let senders = Senders {
            path: Some("/api/v1/push".into()),
            is_labelled: true,
            replicas: 1,
            ..Senders::default()
        };
        let expected = r#"--replica-labels __replica__ --tenant a --storage-match 'region="eu",cluster="it'\''s"' --storage URL --remote http://mimir:8080/api/v1/push --replica URL --replica URL"#;
        assert_eq!(flags(&settings, "a", &senders).0, expected);
        let (command, _) = flags(&settings, "a", &Senders { database: "db=b".into(), ..senders });
        assert!(command.contains("--remote 'http://mimir:8080/api/v1/push?db=b'"), "{command}");
        let (command, needs) = flags(&settings, "/insert/4", &Senders::default());
        assert!(needs.contains("--user and --password-file"), "{needs}");
        assert!(command.contains("__ --storage URL --remote URL"), "{command}");
        assert!(needs.contains("tenant /insert/4") && needs.contains("--remote is"), "{needs}");
    }

    #[test]
    fn the_command_has_the_login_that_the_storage_gets() {
        let by_flags = RepairSettings { endpoints: vec!["a".into()], ..RepairSettings::default() };
        let by_file = RepairSettings { file: Some("/f".into()), ..by_flags.clone() };
        let (user, token) =
            ("--user NAME --password-file FILE --storage", "--password-file FILE --storage");
        for (settings, login, expected) in [
            (RepairSettings { has_user: true, ..by_flags.clone() }, Fingerprint::Absent, user),
            (by_flags, Fingerprint::Token(1), token),
            (by_file.clone(), Fingerprint::User(1), user),
            (
                RepairSettings { with_login: vec!["a".into()], ..by_file },
                Fingerprint::User(1),
                "URL --endpoint-credentials",
            ),
        ] {
            let (command, _) = flags(&settings, "", &Senders { login, ..Senders::default() });
            assert!(command.contains(expected), "{command}");
            assert_eq!(command.contains("--user"), expected == user, "{command}");
        }
    }

    #[test]
    fn a_replica_that_is_down_is_counted_and_a_former_name_is_not() {
        let live = |since| Life { live_since: Some(Millis(since)), last_heard: Millis(99) };
        let lost = |at| Life { live_since: None, last_heard: Millis(at) };
        assert_eq!(count_replicas(&[lost(40), lost(50), live(41), live(51)]), 2);
        assert_eq!(count_replicas(&[live(1), live(2), lost(50)]), 3);
        assert_eq!(count_replicas(&[lost(30), lost(40), live(1), live(41)]), 3);
        assert_eq!(count_replicas(&[lost(40), lost(50), lost(60)]), 3);
    }

    #[test]
    fn a_tenants_name_gives_only_the_headers_that_its_sender_had() {
        let headers = TenantHeaders::with(&["Authorization".into()]);
        let flags = |tenant| tenant_flags(tenant, &headers);
        assert_eq!(flags(""), Some(vec![]));
        assert_eq!(flags("a&b=c"), Some(vec![("tenant", "a&b=c".into())]));
        let both = vec![("header", "accountid: 1&x".into()), ("header", "projectid: 2".into())];
        assert_eq!(flags("accountid=1%26x&projectid=2"), Some(both));
        for other in ["authorization=sha256:97", "extra_label=a=b", "/insert/4&accountid=1"] {
            assert_eq!(flags(other), None, "{other}");
        }
    }

    #[test]
    fn the_command_names_the_file_and_one_of_its_endpoints() {
        let (file, endpoints) = (Some("/etc/my hl.yml".into()), vec!["a".into(), "b".into()]);
        let settings = RepairSettings { file, endpoints, ..RepairSettings::default() };
        let (command, needs) = flags(&settings, "thanos-tenant=t", &Senders::default());
        let begin = "--config '/etc/my hl.yml' --endpoint a --header 'thanos-tenant: t' --storage URL --replica";
        assert!(command.starts_with(begin) && needs.contains("each other --endpoint"), "{command}");
        for (of_loss, offered) in [("b", "b"), ("removed", "a")] {
            let loss = Loss::new(LossCause::Rejected, String::new(), UnixMillis(0));
            let loss = Loss { endpoint: Some(of_loss.into()), ..loss };
            let (command, _) = offer(&settings, &loss, &Default::default(), &Senders::default());
            assert!(command.contains(&format!("--endpoint {offered} ")), "{command}");
        }
    }
}
