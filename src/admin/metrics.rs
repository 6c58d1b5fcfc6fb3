//! Metrics of `/metrics`, gathered when they are asked for.
//!
//! # To add a metric
//!
//! * A count of events: one line with name and help in `counters!` in `src/runtime/metrics.rs`, and
//!   `counters.add(Counter::Yours, 1)` where the event happens. It appears here by itself.
//! * A value of the node: one `out.single(..)` in [`exposition`].
//! * A value of each group, or of each queue: one `each(..)` in `groups`, or in `queues`.
//!
//! Labels are groups, sources, cores and endpoints, which are bounded; never a series or a client's
//! port.
//!
//! List each metric in `docs/metrics.md`: a test compares that page with the exported metrics.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::admin::state::{
    AdminState, EndpointQueue, GroupsByName, core_tick_age, lossy_text, source_name,
};
use crate::base::time::{Millis, UnixMillis};
use crate::election::group_state::GroupState;
use crate::election::group_view::{Cause, NodeRole};
use crate::election::source::SourceName;
use crate::election::source_state::SourceState;
use crate::incidents::kind::{Kind, Severity};
use crate::incidents::verdict::{Past, verdict};
use crate::ledger::io::driver::LedgerStatus;
use crate::ledger::reports::survey::SourceSurvey;
use crate::ledger::state::counts::SampleCounts;
use crate::runtime::metrics::{
    AnswerClass, BUCKET_ENDS_SECONDS, Counter, Histogram, HistogramSum, RequestOutcome,
};
use crate::runtime::process;
use crate::wire::exposition::{Exposition, Family, MetricKind};

/// Renders all metrics in the Prometheus text format.
pub fn exposition(state: &AdminState) -> String {
    let mut out = Exposition::default();
    let version = [
        ("version", env!("CARGO_PKG_VERSION").into()),
        ("revision", env!("HIGHLANDER_COMMIT").into()),
    ];
    let help = "Which program this is; always 1.";
    out.family("highlander_build_info", MetricKind::Gauge, help).sample(&version, 1.0);
    for counter in Counter::ALL {
        let value = counter.in_metric_unit(state.total(*counter));
        out.single(counter.name(), MetricKind::Counter, counter.help(), value);
    }
    faults(state, &mut out);
    promotions(state, &mut out);
    requests(state, &mut out);
    endpoints(state, &mut out);
    cores(state, &mut out);
    let help = "Log lines that found no room.";
    let dropped = state.log.dropped() as f64;
    out.single("highlander_log_lines_dropped_total", MetricKind::Counter, help, dropped);
    let memory = &state.ledgers.context.memory;
    let (help, taken) = ("Bytes of the ledgers and their held requests.", memory.taken() as f64);
    out.single("highlander_hold_bytes", MetricKind::Gauge, help, taken);
    let (help, limit) = ("The most that may be kept, --hold-memory.", memory.budget() as f64);
    out.single("highlander_hold_limit_bytes", MetricKind::Gauge, help, limit);
    let help = "Bytes of the label cache, which takes at most half of the free --hold-memory.";
    let cached = state.ledgers.context.label_table.bytes() as f64;
    out.single("highlander_label_cache_bytes", MetricKind::Gauge, help, cached);
    if let Some(space) = state.hold_dir.get().map(|it| &it.space) {
        let (help, taken) = ("Bytes of the files in --hold-dir.", space.taken() as f64);
        out.single("highlander_hold_dir_bytes", MetricKind::Gauge, help, taken);
        let (help, limit) =
            ("The most that they may take, --hold-dir-size.", space.bytes_max as f64);
        out.single("highlander_hold_dir_limit_bytes", MetricKind::Gauge, help, limit);
    }
    groups(state, &mut out);
    losses(state, &mut out);
    queues(state, &mut out);
    cluster(state, &mut out);
    reloads(state, &mut out);
    process(state, &mut out);
    out.into_text()
}

/// Exports the verdict, and the number of current faults of each kind.
fn faults(state: &AdminState, out: &mut Exposition) {
    let open = state.open_incidents();
    let verdict = match verdict(&open, Past::Clean).0 {
        Severity::Missing => 2.0,
        Severity::Wrong => 1.0,
        Severity::Note | Severity::Well => 0.0,
    };
    let help = "0: all is well. 1: a fault needs attention. 2: samples do not reach the storage.";
    out.single("highlander_verdict", MetricKind::Gauge, help, verdict);
    let help = "Present faults by kind; /status describes each in plain words.";
    let mut family = out.family("highlander_faults", MetricKind::Gauge, help);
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
    let mut family = out.family("highlander_standby_faults", MetricKind::Gauge, help);
    family.sample(&[("kind", Kind::Refusals.name().into())], count as f64);
    let help = "The group or shard has the fault nothing_promoted; always 1.";
    let mut family = out.family("highlander_group_silent", MetricKind::Gauge, help);
    for silent in open.iter().filter(|it| it.is_fault() && it.kind == Kind::NothingPromoted) {
        let [tenant, group] = [&silent.tenant, &silent.group].map(|it| it.as_deref().unwrap_or(""));
        family.sample(&[("tenant", tenant.into()), ("group", group.into())], 1.0);
    }
}

/// Exports the cluster's size, and this node's readiness and leases.
fn cluster(state: &AdminState, out: &mut Exposition) {
    let Some(cluster) = &state.cluster else { return };
    let help = "Whether this node knows how the groups stand.";
    let settled = f64::from(u8::from(cluster.is_settled()));
    out.single("highlander_cluster_settled", MetricKind::Gauge, help, settled);
    let (help, members) = ("Nodes of the cluster, this one too.", cluster.other_nodes().len() + 1);
    out.single("highlander_cluster_members", MetricKind::Gauge, help, members as f64);
    let help = "Groups that this node leads by a lease which it has now.";
    let (now, groups) = (state.clock.now(), state.groups.all());
    let leases = groups.values().filter(|group| group.lease_ends().is_some_and(|end| now < end));
    out.single("highlander_cluster_leases", MetricKind::Gauge, help, leases.count() as f64);
}

fn seconds(span: Millis) -> f64 {
    span.0 as f64 / 1000.0
}

/// Exports the number of changes of the promoted source, by cause.
fn promotions(state: &AdminState, out: &mut Exposition) {
    let mut family = out.family(
        "highlander_promotions_total",
        MetricKind::Counter,
        "Changes of a seat, by why.",
    );
    // A change of the leading node keeps the source, so it is no promotion.
    for cause in Cause::ALL.iter().filter(|cause| **cause != Cause::Lead) {
        family.sample(&[("reason", cause.name().into())], state.groups.promotions(*cause) as f64);
    }
}

/// Exports the durations of the sources' requests, by outcome.
fn requests(state: &AdminState, out: &mut Exposition) {
    let help =
        "From the whole head of a request to the beginning of its answer, by what became of it.";
    let mut family = out.family("highlander_request_duration_seconds", MetricKind::Histogram, help);
    for outcome in RequestOutcome::ALL {
        let all = state.all_counters().map(|counters| counters.request_durations(*outcome));
        histogram(&mut family, ("outcome", outcome.name()), all);
    }
}

/// Exports each endpoint's response times and response counts.
fn endpoints(state: &AdminState, out: &mut Exposition) {
    let help = "From the begin of a request to the head of the endpoint's answer, if one came.";
    let mut family =
        out.family("highlander_endpoint_duration_seconds", MetricKind::Histogram, help);
    let upstreams = state.upstreams.load();
    for endpoint in &upstreams.endpoints {
        let all =
            state.all_counters().filter_map(|counters| counters.endpoint_durations(endpoint.id.0));
        histogram(&mut family, ("endpoint", &endpoint.name), all);
    }
    let help = "Samples and histograms of the series that an endpoint's write_relabel_configs have dropped.";
    let mut family =
        out.family("highlander_endpoint_relabel_dropped_samples_total", MetricKind::Counter, help);
    for endpoint in &upstreams.endpoints {
        family.sample(
            &[("endpoint", lossy_text(endpoint.name.as_bytes()))],
            endpoint.relabelling.dropped_samples() as f64,
        );
    }
    let help = "Requests to an endpoint by what it said: its status, or the class of it, or why it said nothing.";
    let mut family = out.family("highlander_endpoint_requests_total", MetricKind::Counter, help);
    for endpoint in &upstreams.endpoints {
        for class in AnswerClass::ALL {
            let labels =
                [("endpoint", lossy_text(endpoint.name.as_bytes())), ("code", class.name().into())];
            family.sample(&labels, state.endpoint_answers(endpoint, *class) as f64);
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
fn cores(state: &AdminState, out: &mut Exposition) {
    let core = |index: usize| [("core", Cow::from(index.to_string()))];
    let mut family = out.family(
        "highlander_core_connections",
        MetricKind::Gauge,
        "Connections that a core has.",
    );
    for handle in &state.cores {
        // Relaxed: the count guards no other data.
        let connections = handle.load.connections.load(Ordering::Relaxed);
        family.sample(&core(handle.index), connections as f64);
    }
    let help = "How long ago a core last showed that it lives.";
    let mut family = out.family("highlander_core_beat_age_seconds", MetricKind::Gauge, help);
    for handle in &state.cores {
        family.sample(&core(handle.index), seconds(core_tick_age(handle, state.clock.now())));
    }
    let help = "The longest time in the last one to two minutes for which a core's work kept new requests waiting.";
    let mut family = out.family("highlander_core_longest_turn_seconds", MetricKind::Gauge, help);
    for handle in &state.cores {
        // Relaxed: the value guards no other data.
        let nanos = handle.load.longest_turn.load(Ordering::Relaxed);
        family.sample(&core(handle.index), nanos as f64 / 1e9);
    }
}

/// Exports the metrics of each group and of its sources.
fn groups(state: &AdminState, out: &mut Exposition) {
    let groups = state.groups.all();
    let mut each = |name, help, value: &dyn Fn(&Arc<GroupState>) -> Option<f64>| {
        let mut family = out.family(name, MetricKind::Gauge, help);
        for group in groups.values() {
            if let Some(value) = value(group) {
                family.sample(&group_labels(group), value);
            }
        }
    };
    let flag = |is: bool| Some(f64::from(u8::from(is)));
    each("highlander_leader", "Whether this node leads the group.", &|group| {
        flag(group.view().role == NodeRole::Leader)
    });
    each("highlander_epoch", "Counts the changes of the group's view.", &|group| {
        Some(group.view().epoch.0 as f64)
    });
    let help = "Whether a hand-over of the group is under way.";
    each("highlander_handover_open", help, &|group| {
        flag(state.handover_under_way(group).is_some())
    });
    let help = "Up to when everything of the group has been delivered, in seconds since 1970.";
    each("highlander_low_mark_timestamp_seconds", help, &|group| {
        group.marks.low_mark.known().map(|low| low.0 as f64 / 1000.0)
    });
    let help = "How long the promoted source's oldest unstored request has waited, or the source has \
                been refused if that is longer.";
    each("highlander_promoted_delay_seconds", help, &|group| {
        Some(seconds(state.ledgers.status(group).promoted_delay(group, state.clock.now())))
    });
    // All seats of a group share its ledger, which is shown with the first.
    let of_ledger = |group: &Arc<GroupState>, value: &dyn Fn(&LedgerStatus) -> f64| {
        Some(if group.parent_group.is_none() { value(&state.ledgers.status(group)) } else { 0.0 })
    };
    let age = |since: Option<Millis>| since.map_or(0.0, |it| seconds(state.clock.now().since(it)));
    let help = "Held requests take so many bytes, updated ten times a second.";
    each("highlander_group_held_bytes", help, &|group| {
        of_ledger(group, &|it| it.held_bytes as f64)
    });
    let help = "How old the oldest of them is.";
    each("highlander_group_held_age_seconds", help, &|group| {
        of_ledger(group, &|it| age(it.held_since))
    });
    let help = "The table of what is stored takes so many bytes, updated ten times a second.";
    each("highlander_group_delivered_bytes", help, &|group| {
        of_ledger(group, &|it| it.table_bytes as f64)
    });
    let help = "How long ago that table was begun.";
    each("highlander_group_delivered_age_seconds", help, &|group| {
        of_ledger(group, &|it| age(it.parses_bodies_since))
    });
    let help = "Series in that table.";
    each("highlander_group_series", help, &|group| of_ledger(group, &|it| it.series as f64));
    samples(state, &groups, out);
    sources(state, &groups, out);
    surveys(state, &groups, out);
    clocks(&groups, out);
}

fn group_labels(group: &GroupState) -> Vec<(&'static str, Cow<'_, str>)> {
    vec![("tenant", lossy_text(&group.name.tenant)), ("group", lossy_text(&group.name.group))]
}

/// Exports each group's promoted source, its number of sources, and how long each has been silent.
fn sources(state: &AdminState, groups: &GroupsByName, out: &mut Exposition) {
    let mut family = out.family(
        "highlander_promoted_info",
        MetricKind::Gauge,
        "The source whose data goes out, by group; always 1.",
    );
    for group in groups.values() {
        let promoted = group.view().promoted.map(|promoted| promoted.source);
        if let Some(source) = promoted.and_then(|source| group.source_name(source)) {
            source_sample(&mut family, group, source_name(&source), 1.0);
        }
    }
    let help = "Sources of the group that are remembered.";
    let mut family = out.family("highlander_sources", MetricKind::Gauge, help);
    for group in groups.values() {
        family.sample(&group_labels(group), group.sources().all.len() as f64);
    }
    let now = state.clock.now();
    let help = "How long ago a source was heard, here or by the node that led before.";
    let mut family = out.family("highlander_source_silence_seconds", MetricKind::Gauge, help);
    each_named_source(&mut family, groups, |source| {
        let heard = source.presence().last_heard;
        (heard != Millis(0)).then(|| seconds(now.since(heard)))
    });
}

/// Exports how many of each source's samples were stored, filled in, covered or missed.
fn samples(state: &AdminState, groups: &GroupsByName, out: &mut Exposition) {
    let mut all: Vec<(&GroupState, String, SampleCounts)> = Vec::new();
    for group in groups.values() {
        let (ledger, sources) = (state.ledgers.status(group), group.sources());
        let named = sources.all.iter().filter(|it| has_lasting_name(&it.name));
        all.extend(
            named.filter_map(|it| {
                Some((&**group, source_name(&it.name), *ledger.counts.get(&it.id)?))
            }),
        );
    }
    let mut each = |name, help, value: fn(&SampleCounts) -> u64| {
        let mut family = out.family(name, MetricKind::Counter, help);
        for (group, source, counts) in &all {
            source_sample(&mut family, group, source.clone(), value(counts) as f64);
        }
    };
    let help = "Samples of a source that the endpoints have taken, while its group is read.";
    each("highlander_source_samples_stored_total", help, |it| it.stored);
    let help = "Those of them that have filled in for a better live source.";
    each("highlander_source_samples_filled_total", help, |it| it.filled);
    let help = "Samples of a source that were not needed: their round is stored.";
    each("highlander_source_samples_covered_total", help, |it| it.covered);
    let help =
        "Samples of a source that were not stored, though their round may be missing, by cause.";
    let mut family =
        out.family("highlander_source_samples_missed_total", MetricKind::Counter, help);
    for (group, source, counts) in &all {
        for (cause, count) in counts.missed() {
            let mut labels = group_labels(group);
            labels.extend([("source", source.as_str().into()), ("cause", cause.into())]);
            family.sample(&labels, count as f64);
        }
    }
}

/// Exports this node's own losses. A loss whose group is unknown has empty labels.
fn losses(state: &AdminState, out: &mut Exposition) {
    let (losses, now) = (state.ledgers.context.losses.all(), state.clock.unix_now());
    let mut sums: BTreeMap<_, (u64, UnixMillis)> = BTreeMap::new();
    for loss in losses.into_iter().filter(|it| it.node.is_none()) {
        let key = (loss.group.unwrap_or_default(), loss.cause);
        let (samples, last) = sums.entry(key).or_insert((0, UnixMillis::MIN));
        *samples = samples.saturating_add(loss.samples);
        *last = loss.noted.unwrap_or(now).max(*last);
    }
    let mut each = |name, help, value: fn(&(u64, UnixMillis)) -> f64| {
        let mut family = out.family(name, MetricKind::Gauge, help);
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

/// Exports how many series and targets each source has, and how many targets it lacks.
fn surveys(state: &AdminState, groups: &GroupsByName, out: &mut Exposition) {
    let mut each = |name, help, value: fn(&SourceSurvey) -> usize| {
        let mut family = out.family(name, MetricKind::Gauge, help);
        for group in groups.values() {
            for (source, survey) in state.ledgers.status(group).survey.iter() {
                let name = group.source_name(*source);
                if let Some(name) = name.filter(has_lasting_name) {
                    source_sample(&mut family, group, source_name(&name), value(survey) as f64);
                }
            }
        }
    };
    each("highlander_source_series", "Series that a live source sends.", |it| it.series.all);
    each("highlander_source_targets", "Targets that it scrapes well.", |it| it.targets.reached);
    let help = "Targets that a replica has, and the source lacks, or misses again and again.";
    each("highlander_source_targets_lacking", help, |it| it.targets.lacking.iter().sum());
}

/// Exports each source's clock offset.
fn clocks(groups: &GroupsByName, out: &mut Exposition) {
    let help = "Newest samples of a source against the time of their arrival: above 5 its clock is ahead of \
                ours. Some seconds below 0 are usual.";
    let mut family = out.family("highlander_source_clock_offset_seconds", MetricKind::Gauge, help);
    each_named_source(&mut family, groups, |source| {
        Some(source.clock_offset_ms()? as f64 / 1000.0)
    });
}

/// Adds a sample for each source that has a lasting name and a `value`.
fn each_named_source(
    family: &mut Family<'_>,
    groups: &GroupsByName,
    value: impl Fn(&SourceState) -> Option<f64>,
) {
    for group in groups.values() {
        for source in group.sources().all.iter().filter(|it| has_lasting_name(&it.name)) {
            if let Some(value) = value(source) {
                source_sample(family, group, source_name(&source.name), value);
            }
        }
    }
}

/// Metrics skip sources known only by their connection: they are many, and their names do not last.
fn has_lasting_name(source: &SourceName) -> bool {
    !matches!(source, SourceName::Connection(..))
}

/// Adds one sample with `tenant`, `group` and `source` labels to a metric.
fn source_sample(family: &mut Family<'_>, group: &GroupState, source: String, value: f64) {
    let mut labels = group_labels(group);
    labels.push(("source", source.into()));
    family.sample(&labels, value);
}

/// Exports the size and the age of each endpoint's queue.
fn queues(state: &AdminState, out: &mut Exposition) {
    let upstreams = state.upstreams.load();
    if upstreams.queues.is_empty() {
        return;
    }
    let mut each = |name, help, value: &dyn Fn(&EndpointQueue) -> f64| {
        let mut family = out.family(name, MetricKind::Gauge, help);
        for queue in &upstreams.queues {
            family.sample(&[("endpoint", lossy_text(queue.endpoint.as_bytes()))], value(queue));
        }
    };
    each("highlander_queue_bytes", "Bytes on disk of an endpoint's queue.", &|queue| {
        queue.queue.depth().bytes() as f64
    });
    let help = "Requests in an endpoint's queue from the oldest that has not been sent on; some of them may \
                have been.";
    each("highlander_queue_requests", help, &|queue| queue.queue.depth().records() as f64);
    let help = "How long the oldest of them has waited.";
    let now = state.clock.unix_now().0;
    each("highlander_queue_oldest_age_seconds", help, &|queue| {
        let oldest = queue.queue.depth().oldest().map_or(now, |oldest| oldest.0);
        now.saturating_sub(oldest).max(0) as f64 / 1000.0
    });
}

/// Exports the results of configuration reloads, under names modelled on Prometheus' own.
fn reloads(state: &AdminState, out: &mut Exposition) {
    let last = state.reloads.load();
    let help = "Whether the configuration that was read last is the one that it runs with.";
    let is_good = f64::from(u8::from(last.faults.is_empty()));
    out.single("highlander_config_last_reload_successful", MetricKind::Gauge, help, is_good);
    let help = "When the one that it runs with was taken over, in seconds since 1970.";
    let name = "highlander_config_last_reload_success_timestamp_seconds";
    out.single(name, MetricKind::Gauge, help, last.last_applied_at.0 as f64 / 1000.0);
    let help = "Times that the configuration was read again, by what became of it.";
    let mut family = out.family("highlander_config_reloads_total", MetricKind::Counter, help);
    for (result, count) in [("taken", last.taken), ("refused", last.refused)] {
        family.sample(&[("result", result.into())], count as f64);
    }
}

/// Exports the standard `process_*` metrics.
fn process(state: &AdminState, out: &mut Exposition) {
    let Some(process) = process::read_stats() else { return };
    for (name, kind, help, value) in [
        ("process_cpu_seconds_total", MetricKind::Counter, "CPU time used.", process.cpu_seconds),
        (
            "process_resident_memory_bytes",
            MetricKind::Gauge,
            "Memory in use.",
            process.resident_bytes,
        ),
        ("process_threads", MetricKind::Gauge, "Threads.", process.threads),
        ("process_open_fds", MetricKind::Gauge, "Open file descriptors.", process.open_fds),
        ("process_max_fds", MetricKind::Gauge, "The most there may be of them.", process.max_fds),
        (
            "process_start_time_seconds",
            MetricKind::Gauge,
            "When the process began, in seconds since 1970.",
            state.began_at.0 as f64 / 1000.0,
        ),
    ] {
        out.single(name, kind, help, value);
    }
}
