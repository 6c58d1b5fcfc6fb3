//! Metrics of `/metrics`, gathered when they are asked for.
//!
//! # To add a metric
//!
//! * A count of events: one line with name and help in `counters!` in `src/runtime/metrics.rs`, and
//!   `counters.add(Counter::Yours, 1)` where the event happens. It appears here by itself.
//! * A value of the node: one `out.single(..)`. Its fact belongs into the [`Snapshot`].
//! * A value of each group, source or queue: one `each(..)` in `groups`, `sources` or `queues`.
//!
//! Labels are groups, sources, cores and endpoints, which are bounded; never a series or a client's
//! port.
//!
//! List each metric in `docs/metrics.md`: a test compares that page with the exported metrics.

use std::borrow::Cow;
use std::collections::BTreeMap;

use crate::admin::overview::Overview;
use crate::admin::reloads::ReloadStatus;
use crate::admin::seat_cache::Extent;
use crate::admin::state::{AdminState, lossy_text};
use crate::base::time::{Millis, UnixMillis};
use crate::diagnosis::snapshot::{Core, Queue, Seat, Snapshot, Source};
use crate::election::group_view::Cause;
use crate::incidents::kind::{Kind, Severity};
use crate::incidents::shown::ShownIncident;
use crate::incidents::verdict::{Past, verdict};
use crate::ledger::reports::status::LedgerStatus;
use crate::ledger::reports::survey::SourceSurvey;
use crate::ledger::state::counts::SampleCounts;
use crate::runtime::metrics::{
    BUCKET_ENDS_SECONDS, Counter, Histogram, HistogramSum, RequestOutcome,
};
use crate::runtime::process;
use crate::wire::exposition::MetricKind::{self, Gauge};
use crate::wire::exposition::{Exposition, Family};

/// Renders all metrics in the Prometheus text format.
pub fn exposition(state: &AdminState) -> String {
    let (mut out, overview) = (Exposition::default(), Overview::of(state, Extent::All));
    let Overview { snapshot, open, hold, .. } = &overview;
    let version = [
        ("version", env!("CARGO_PKG_VERSION").into()),
        ("revision", env!("HIGHLANDER_COMMIT").into()),
    ];
    let help = "Which program this is; always 1.";
    out.family("highlander_build_info", Gauge, help).sample(&version, 1.0);
    counters(state, &mut out);
    faults(open, &mut out);
    storages(snapshot, &mut out);
    cores(&snapshot.process.cores, &mut out);
    let help = "Bytes of the ledgers and their held requests.";
    out.single("highlander_hold_bytes", Gauge, help, hold.bytes as f64);
    let help = "The most that may be kept, --hold-memory.";
    out.single("highlander_hold_limit_bytes", Gauge, help, hold.limit as f64);
    groups(snapshot, &mut out);
    sources(snapshot, &mut out);
    losses(snapshot, &mut out);
    queues(snapshot, &mut out);
    cluster(&overview, &mut out);
    reloads(&overview.reloads, &mut out);
    process(snapshot.process.began_at, &mut out);
    out.into_text()
}

/// Exports the counts that only the metrics show. They are not worth a copy in each snapshot.
fn counters(state: &AdminState, out: &mut Exposition) {
    for counter in Counter::ALL {
        let value = counter.in_metric_unit(state.total(*counter));
        out.single(counter.name(), MetricKind::Counter, counter.help(), value);
    }
    let help = "Changes of a seat, by why.";
    let mut family = out.family("highlander_promotions_total", MetricKind::Counter, help);
    // A change of the leading node keeps the source, so it is no promotion.
    for cause in Cause::ALL.iter().filter(|cause| **cause != Cause::Lead) {
        family.sample(&[("reason", cause.name().into())], state.groups.promotions(*cause) as f64);
    }
    let help =
        "From the whole head of a request to the beginning of its answer, by what became of it.";
    let mut family = out.family("highlander_request_duration_seconds", MetricKind::Histogram, help);
    for outcome in RequestOutcome::ALL {
        let all = state.all_counters().map(|counters| counters.request_durations(*outcome));
        histogram(&mut family, ("outcome", outcome.name()), all);
    }
    let help = "From the start of a request to the head of the endpoint's answer, if one came.";
    let mut family =
        out.family("highlander_endpoint_duration_seconds", MetricKind::Histogram, help);
    for endpoint in &state.upstreams.load().endpoints {
        let all =
            state.all_counters().filter_map(|counters| counters.endpoint_durations(endpoint.id.0));
        histogram(&mut family, ("endpoint", &endpoint.name), all);
    }
    let (help, dropped) = ("Log lines that found no room.", state.log.dropped() as f64);
    out.single("highlander_log_lines_dropped_total", MetricKind::Counter, help, dropped);
    let help = "Bytes of the label cache, which takes at most half of the free --hold-memory.";
    let cached = state.ledgers.context.label_table.bytes() as f64;
    out.single("highlander_label_cache_bytes", Gauge, help, cached);
    if let Some(space) = state.hold_dir.get().map(|it| &it.space) {
        let help = "Bytes of the files in --hold-dir.";
        out.single("highlander_hold_dir_bytes", Gauge, help, space.taken() as f64);
        let help = "The most that they may take, --hold-dir-size.";
        out.single("highlander_hold_dir_limit_bytes", Gauge, help, space.bytes_max as f64);
    }
}

/// Exports the verdict, and the number of current faults of each kind.
fn faults(open: &[ShownIncident], out: &mut Exposition) {
    let verdict = match verdict(open, Past::Clean).0 {
        Severity::Missing => 2.0,
        Severity::Wrong => 1.0,
        Severity::Note | Severity::Well => 0.0,
    };
    let help = "0: all is well. 1: a fault needs attention. 2: samples do not reach the storage.";
    out.single("highlander_verdict", Gauge, help, verdict);
    let help = "Present faults by kind; /status describes each in plain words.";
    let mut family = out.family("highlander_faults", Gauge, help);
    for kind in Kind::ALL {
        let count = open
            .iter()
            .filter(|it| it.kind == *kind && (it.is_fault() || kind.makes_unready()))
            .count();
        family.sample(&[("kind", kind.name().into())], count as f64);
    }
    let help =
        "Those of the present faults that keep none of a promoted replica's data from the storage.";
    let count = open.iter().filter(|it| it.is_fault() && it.is_of_standbys).count();
    let mut family = out.family("highlander_standby_faults", Gauge, help);
    family.sample(&[("kind", Kind::Refusals.name().into())], count as f64);
    let help = "The group or shard has the fault nothing_promoted; always 1.";
    let mut family = out.family("highlander_group_silent", Gauge, help);
    for silent in open.iter().filter(|it| it.is_fault() && it.kind == Kind::NothingPromoted) {
        let [tenant, group] = [&silent.tenant, &silent.group].map(|it| it.as_deref().unwrap_or(""));
        family.sample(&[("tenant", tenant.into()), ("group", group.into())], 1.0);
    }
}

/// Exports the cluster's size, and this node's readiness and leases.
fn cluster(Overview { snapshot, other_nodes, .. }: &Overview, out: &mut Exposition) {
    let Some(others) = other_nodes else { return };
    let help = "Whether this node knows how the groups stand.";
    out.single("highlander_cluster_settled", Gauge, help, f64::from(!snapshot.process.is_joining));
    let (help, members) = ("Nodes of the cluster, this one too.", others.len() + 1);
    out.single("highlander_cluster_members", Gauge, help, members as f64);
    let help = "Groups that this node leads by a lease which it has now.";
    let leases = snapshot.seats.iter().filter(|it| it.has_lease).count();
    out.single("highlander_cluster_leases", Gauge, help, leases as f64);
}

fn seconds(span: Millis) -> f64 {
    span.0 as f64 / 1000.0
}

/// Exports each endpoint's answers, and the samples that its rules have dropped.
fn storages(Snapshot { storages, .. }: &Snapshot, out: &mut Exposition) {
    let help = "Samples and histograms of the series that an endpoint's write_relabel_configs have dropped.";
    let mut family =
        out.family("highlander_endpoint_relabel_dropped_samples_total", MetricKind::Counter, help);
    for it in storages {
        family.sample(&[("endpoint", Cow::from(&it.name))], it.dropped_samples as f64);
    }
    let help = "Requests to an endpoint by what it said: its status, or the class of it, or why it said nothing.";
    let mut family = out.family("highlander_endpoint_requests_total", MetricKind::Counter, help);
    for it in storages {
        for &(class, count) in &it.answers {
            family
                .sample(&[("endpoint", Cow::from(&it.name)), ("code", class.into())], count as f64);
        }
    }
}

/// Sums the histograms of all threads, and exports the result with one label.
fn histogram<'h>(
    family: &mut Family<'_>,
    label: (&str, &str),
    all: impl Iterator<Item = &'h Histogram>,
) {
    let mut spans = HistogramSum::default();
    all.for_each(|histogram| histogram.add_to(&mut spans));
    family.histogram(label, &BUCKET_ENDS_SECONDS, &spans.buckets, spans.nanos.0 as f64 / 1e9);
}

/// Exports each core's connection count and responsiveness.
fn cores(cores: &[Core], out: &mut Exposition) {
    let mut each = |name, help, value: fn(&Core) -> f64| {
        let mut family = out.family(name, Gauge, help);
        for (index, core) in cores.iter().enumerate() {
            family.sample(&[("core", index.to_string().into())], value(core));
        }
    };
    each("highlander_core_connections", "Connections that a core has.", |it| it.connections as f64);
    let help = "How long ago a core last showed that it lives.";
    each("highlander_core_beat_age_seconds", help, |it| seconds(it.tick_age));
    let help = "The longest time in the last one to two minutes for which a core's work kept new requests waiting.";
    each("highlander_core_longest_turn_seconds", help, |it| it.longest_turn.0 as f64 / 1e9);
}

/// Exports the metrics of each group.
fn groups(Snapshot { seats, time, .. }: &Snapshot, out: &mut Exposition) {
    let mut each = |name, help, value: &dyn Fn(&Seat) -> Option<f64>| {
        let mut family = out.family(name, Gauge, help);
        for seat in seats.iter() {
            value(seat).into_iter().for_each(|value| family.sample(&labels(seat, &[]), value));
        }
    };
    each("highlander_leader", "Whether this node leads the group.", &|it| Some(it.is_led().into()));
    let help = "Counts the changes of the group's view.";
    each("highlander_epoch", help, &|it| Some(it.epoch.0 as f64));
    let help = "Sources of the group that are remembered.";
    each("highlander_sources", help, &|it| Some(it.sources.len() as f64));
    let help = "Whether a hand-over of the group is under way.";
    each("highlander_handover_open", help, &|it| Some(it.failover.is_some().into()));
    let help = "Up to when everything of the group has been delivered, in seconds since 1970.";
    each("highlander_low_mark_timestamp_seconds", help, &|it| Some(it.low_mark?.0 as f64 / 1000.0));
    let help = "How long the promoted source's oldest unstored request has waited, or the source has \
                been refused if that is longer.";
    each("highlander_promoted_delay_seconds", help, &|it| {
        Some(seconds(it.promoted_delay(time.now)))
    });
    // All seats of a group share its ledger, which is shown with the first.
    let mut each = |name, help, value: &dyn Fn(&LedgerStatus) -> f64| {
        each(name, help, &|it| Some(if it.parent.is_none() { value(&it.ledger) } else { 0.0 }));
    };
    let age = |since: Option<Millis>| since.map_or(0.0, |it| seconds(time.now.since(it)));
    let help = "Held requests take so many bytes, updated ten times a second.";
    each("highlander_group_held_bytes", help, &|it| it.held_bytes as f64);
    let help = "How old the oldest of them is.";
    each("highlander_group_held_age_seconds", help, &|it| age(it.held_since));
    let help = "The table of what is stored takes so many bytes, updated ten times a second.";
    each("highlander_group_delivered_bytes", help, &|it| it.table_bytes as f64);
    let help = "How long ago that table was begun.";
    each("highlander_group_delivered_age_seconds", help, &|it| age(it.parses_bodies_since));
    each("highlander_group_series", "Series in that table.", &|it| it.series as f64);
}

/// Returns the labels of a group, followed by further ones.
fn labels<'s>(
    seat: &'s Seat,
    more: &[(&'static str, &'s str)],
) -> Vec<(&'static str, Cow<'s, str>)> {
    let own = [("tenant", lossy_text(&seat.name.tenant)), ("group", lossy_text(&seat.name.group))];
    own.into_iter().chain(more.iter().map(|&(name, value)| (name, value.into()))).collect()
}

/// Exports the metrics of each source.
fn sources(Snapshot { seats, time, .. }: &Snapshot, out: &mut Exposition) {
    let help = "The source whose data goes out, by group; always 1.";
    let mut family = out.family("highlander_promoted_info", Gauge, help);
    for (seat, source) in seats.iter().filter_map(|it| Some((it, it.promoted_source()?))) {
        family.sample(&labels(seat, &[("source", &source.name)]), 1.0);
    }
    // The sources that are known only by their connection are many, and their names do not last.
    let all = seats.iter().flat_map(|seat| seat.sources.iter().map(move |it| (seat, it)));
    let all = Vec::from_iter(all.filter(|it| it.1.has_lasting_name));
    let help =
        "Samples of a source that were not stored, though their round may be missing, by cause.";
    let mut family =
        out.family("highlander_source_samples_missed_total", MetricKind::Counter, help);
    for (seat, Source { id, name, .. }) in &all {
        for (cause, count) in seat.ledger.counts.get(id).into_iter().flat_map(|it| it.missed()) {
            family.sample(&labels(seat, &[("source", name), ("cause", cause)]), count as f64);
        }
    }
    let mut each = |name, kind, help, value: &dyn Fn(&LedgerStatus, &Source) -> Option<f64>| {
        let mut family = out.family(name, kind, help);
        for (seat, source) in &all {
            if let Some(value) = value(&seat.ledger, source) {
                family.sample(&labels(seat, &[("source", &source.name)]), value);
            }
        }
    };
    let help = "How long ago a source was heard, here or by the node that led before.";
    each("highlander_source_silence_seconds", Gauge, help, &|_, it| {
        it.was_heard().then(|| seconds(time.now.since(it.last_heard)))
    });
    let help = "Newest samples of a source against the time of their arrival: above 5 its clock is ahead of \
                ours. Some seconds below 0 are usual.";
    each("highlander_source_clock_offset_seconds", Gauge, help, &|_, it| {
        Some(it.clock_offset?.0 as f64 / 1000.0)
    });
    let mut count = |name, help, value: fn(&SampleCounts) -> u64| {
        each(name, MetricKind::Counter, help, &|ledger, it| {
            Some(value(ledger.counts.get(&it.id)?) as f64)
        });
    };
    let help = "Samples of a source that the endpoints have taken, while its group is read.";
    count("highlander_source_samples_stored_total", help, |it| it.stored);
    let help = "Those of them that have filled in for a better live source.";
    count("highlander_source_samples_filled_total", help, |it| it.filled);
    let help = "Samples of a source that were not needed: their round is stored.";
    count("highlander_source_samples_covered_total", help, |it| it.covered);
    let mut survey = |name, help, value: fn(&SourceSurvey) -> usize| {
        each(name, Gauge, help, &|ledger, it| Some(value(ledger.survey.get(&it.id)?) as f64));
    };
    survey("highlander_source_series", "Series that a live source sends.", |it| it.series.all);
    survey("highlander_source_targets", "Targets that it scrapes well.", |it| it.targets.reached);
    let help = "Targets that a replica has, and the source lacks, or misses again and again.";
    survey("highlander_source_targets_lacking", help, |it| it.targets.lacking.iter().sum());
}

/// Exports this node's own losses. A loss whose group is unknown has empty labels.
fn losses(Snapshot { losses, time, .. }: &Snapshot, out: &mut Exposition) {
    let mut sums: BTreeMap<_, (u64, UnixMillis)> = BTreeMap::new();
    for loss in losses.iter().map(|it| &it.loss).filter(|it| it.node.is_none()) {
        let key = (loss.group.clone().unwrap_or_default(), loss.cause);
        let (samples, last) = sums.entry(key).or_insert((0, UnixMillis::MIN));
        *samples = samples.saturating_add(loss.samples);
        *last = loss.noted.unwrap_or(time.unix_now).max(*last);
    }
    let mut each = |name, help, value: fn(&(u64, UnixMillis)) -> f64| {
        let mut family = out.family(name, Gauge, help);
        for (((tenant, group), cause), sum) in &sums {
            let labels = [
                ("tenant", tenant.into()),
                ("group", group.into()),
                ("cause", cause.name().into()),
            ];
            family.sample(&labels, value(sum));
        }
    };
    each("highlander_loss_samples", "Samples in the list of losses.", |sum| sum.0 as f64);
    let help = "The last time at which the list of losses grew, in seconds since 1970.";
    each("highlander_last_loss_timestamp_seconds", help, |sum| sum.1.0 as f64 / 1000.0);
}

/// Exports the size and the age of each endpoint's queue.
fn queues(Snapshot { queues, time, .. }: &Snapshot, out: &mut Exposition) {
    if queues.is_empty() {
        return;
    }
    let mut each = |name, help, value: &dyn Fn(&Queue) -> f64| {
        let mut family = out.family(name, Gauge, help);
        queues
            .iter()
            .for_each(|it| family.sample(&[("endpoint", Cow::from(&it.storage))], value(it)));
    };
    each("highlander_queue_bytes", "Bytes on disk of an endpoint's queue.", &|it| it.bytes as f64);
    let help = "Requests in an endpoint's queue from the oldest that has not been sent on; some of them may \
                have been.";
    each("highlander_queue_requests", help, &|it| it.requests as f64);
    let (help, now) = ("How long the oldest of them has waited.", time.unix_now);
    each("highlander_queue_oldest_age_seconds", help, &|it| {
        now.0.saturating_sub(it.oldest.unwrap_or(now).0).max(0) as f64 / 1000.0
    });
}

/// Exports the results of configuration reloads, under names modelled on Prometheus' own.
fn reloads(last: &ReloadStatus, out: &mut Exposition) {
    let help = "Whether the configuration that was read last is the one that it runs with.";
    let is_good = f64::from(last.faults.is_empty());
    out.single("highlander_config_last_reload_successful", Gauge, help, is_good);
    let help = "When the one that it runs with was taken over, in seconds since 1970.";
    let name = "highlander_config_last_reload_success_timestamp_seconds";
    out.single(name, Gauge, help, last.last_applied_at.0 as f64 / 1000.0);
    let help = "Times that the configuration was read again, by what became of it.";
    let mut family = out.family("highlander_config_reloads_total", MetricKind::Counter, help);
    for (result, count) in [("taken", last.taken), ("refused", last.refused)] {
        family.sample(&[("result", result.into())], count as f64);
    }
}

/// Exports the standard `process_*` metrics.
fn process(began_at: UnixMillis, out: &mut Exposition) {
    let Some(process) = process::read_stats() else { return };
    for (name, kind, help, value) in [
        ("process_cpu_seconds_total", MetricKind::Counter, "CPU time used.", process.cpu_seconds),
        ("process_resident_memory_bytes", Gauge, "Memory in use.", process.resident_bytes),
        ("process_threads", Gauge, "Threads.", process.threads),
        ("process_open_fds", Gauge, "Open file descriptors.", process.open_fds),
        ("process_max_fds", Gauge, "The most there may be of them.", process.max_fds),
        (
            "process_start_time_seconds",
            Gauge,
            "When the process began, in seconds since 1970.",
            began_at.0 as f64 / 1000.0,
        ),
    ] {
        out.single(name, kind, help, value);
    }
}
