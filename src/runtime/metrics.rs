//! Counters and histograms of each thread, summed up on demand.
//!
//! Each thread writes to a block of its own, so that counting takes no lock and shares no cache
//! line. All labels are fixed here, and so is their number.

use std::sync::atomic::{AtomicU64, Ordering};

use crossbeam::utils::CachePadded;

use crate::base::time::Nanos;

macro_rules! counters {
    ($($name:ident = $text:literal: $doc:literal,)*) => {
        /// Everything that is counted, by metric.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Counter {
            $(#[doc = $doc] $name,)*
        }

        impl Counter {
            pub const ALL: &[Counter] = &[$(Counter::$name,)*];

            /// Name of the metric.
            pub fn name(self) -> &'static str {
                match self { $(Counter::$name => $text,)* }
            }

            /// Help text of the metric.
            pub fn help(self) -> &'static str {
                match self { $(Counter::$name => $doc,)* }
            }
        }
    };
}

counters! {
    Connections = "highlander_connections_total": "Connections accepted.",
    ConnectionsRefused = "highlander_connections_refused_total":
        "Connections beyond the limit, answered 503.",
    Forwarded = "highlander_requests_forwarded_total":
        "Requests of which samples went to the endpoints at once, and that got their answer.",
    ForwardedBytes = "highlander_forwarded_bytes_total": "Body bytes of those.",
    Queries = "highlander_queries_total":
        "Queries and other reads that were passed on to a storage, and got its answer.",
    QueriesRefused = "highlander_queries_refused_total":
        "Queries that got 503, because others had half of --max-connections.",
    Standby = "highlander_requests_standby_total":
        "Requests of a standby that are discarded: other protocols, or any with --merge off.",
    StandbyBytes = "highlander_standby_bytes_total": "Body bytes of those.",
    Held = "highlander_requests_held_total":
        "Remote write requests of which nothing went out at once: held, or covered.",
    HeldBytes = "highlander_held_bytes_total": "Body bytes of those.",
    HoldRefused = "highlander_requests_not_held_total":
        "Remote write requests that were answered 503 for lack of memory, or --hold-window ahead of the storage.",
    HoldDirUnwritten = "highlander_hold_dir_records_unwritten_total": "Records that --hold-dir did not take, or not in time. A standby is answered 503 then.",
    CopiesSent = "highlander_cluster_copies_sent_total": "Records of held, sent and answered requests that the next leader has taken.",
    CopiesUnsent = "highlander_cluster_copies_unsent_total": "Records that the next leader did not get.",
    Parked = "highlander_requests_parked_total":
        "Requests that waited for a leader.",
    Filtered = "highlander_requests_filtered_total":
        "Requests of which only a part went out at once, written anew.",
    Covered = "highlander_requests_covered_total":
        "Requests of which all samples were covered when they came.",
    DeliveredFolded = "highlander_delivered_folded_total":
        "Held requests that were written anew with the few samples that still wait.",
    DeliveredDropped = "highlander_delivered_dropped_total":
        "Requests that were forwarded unread: their source is alone in its group, or --merge is off.",
    WindowShrunk = "highlander_hold_window_shrunk_total":
        "Beats at which --hold-memory was four fifths full, so that a group may have held less than --hold-window.",
    HandOvers = "highlander_handovers_total": "Hand-overs in which everything held was sent on.",
    SamplesReplayed = "highlander_handover_samples_replayed_total": "Held samples that were sent on.",
    SamplesSkipped = "highlander_handover_samples_skipped_total":
        "Held samples of a new promoted source that were covered during its hand-over.",
    SamplesLost = "highlander_handover_samples_lost_total":
        "Held samples in requests that an endpoint rejected; it may have stored a part of them.",
    SamplesRefused = "highlander_samples_refused_total":
        "Samples of invalid series, taken out of a request after an endpoint answered it 5xx.",
    BridgedMillis = "highlander_handover_bridged_seconds_total":
        "From the newest sample delivered before a hand-over to the newest one sent on.",
    HandOverMillis = "highlander_handover_duration_seconds_total":
        "From a change of a seat to the endpoint's last answer to what was held.",
    Unreadable = "highlander_bodies_unreadable_total":
        "Remote write bodies that could not be read, and were sent as they were.",
    Relayed = "highlander_requests_relayed_total":
        "Requests that were answered by the node that leads.",
    RelayedBytes = "highlander_relayed_bytes_total": "Body bytes of those.",
    RelayRetried = "highlander_relay_retries_total":
        "Times that a relayed request had to be tried again.",
    Misdirected = "highlander_requests_misdirected_total":
        "Requests that another node relayed to us while we did not lead.",
    RelayTokensForged = "highlander_passes_forged_total":
        "Relay tokens that no node of this cluster has made, or that are too old.",
    Datagrams = "highlander_cluster_datagrams_total": "Datagrams of other nodes that were taken.",
    DatagramsForeign = "highlander_cluster_datagrams_foreign_total":
        "Datagrams that were sealed by nobody of ours.",
    DatagramsReplayed = "highlander_cluster_datagrams_replayed_total":
        "Datagrams that had come before.",
    DatagramsUnreadable = "highlander_cluster_datagrams_unreadable_total":
        "Datagrams of another version.",
    DatagramsSent = "highlander_cluster_datagrams_sent_total": "Datagrams sent to other nodes.",
    DatagramBytesSent = "highlander_cluster_sent_bytes_total": "Bytes of those.",
    DatagramsUnsent = "highlander_cluster_datagrams_unsent_total":
        "Datagrams that could not be sent.",
    LeadChanges = "highlander_cluster_lead_changes_total":
        "Times that this node took or lost the lead of a group.",
    Malformed = "highlander_requests_malformed_total": "Requests answered 4xx by ourselves.",
    Unauthorized = "highlander_requests_unauthorized_total":
        "Requests answered 401: no name and password, or wrong ones.",
    HandshakesFailed = "highlander_tls_handshakes_failed_total":
        "Connections of sources that did not get past the TLS handshake.",
    ProxyHeadersMalformed = "highlander_proxy_headers_malformed_total":
        "Connections of trusted proxies with a malformed PROXY header, answered 503.",
    Refused = "highlander_requests_refused_total": "Requests answered 503 by ourselves.",
    GroupsRefused = "highlander_groups_refused_total":
        "Those of groups beyond --max-groups.",
    SourcesRefused = "highlander_sources_refused_total":
        "Those of sources beyond --max-sources.",
    EndpointFailed = "highlander_endpoint_failures_total":
        "Requests answered 502 or 504 by ourselves: an endpoint did not answer.",
    EndpointRefused = "highlander_endpoint_refusals_total":
        "Forwarded requests that an endpoint answered 429 or 5xx, which was passed on.",
    EndpointRetried = "highlander_endpoint_retries_total":
        "Requests sent again because a reused connection was dead.",
    Reencoded = "highlander_requests_reencoded_total":
        "Requests in zstd that were sent in snappy, because an endpoint or node takes nothing else.",
    Downgraded = "highlander_requests_downgraded_total":
        "Requests in remote write 2.0 that were sent in 1.0, because an endpoint takes nothing else.",
    Halved = "highlander_requests_halved_total":
        "Queued or held requests, and pieces of them, that were halved as too large.",
    CredentialsRenewed = "highlander_requests_credentials_renewed_total":
        "Queued or held requests that were sent with the newest credentials of their source.",
    EndpointConnections = "highlander_endpoint_connections_total": "Connections to the endpoint.",
    QueueStored = "highlander_queue_requests_stored_total": "Requests stored in a queue.",
    QueueStoredBytes = "highlander_queue_stored_bytes_total": "Body bytes of those.",
    QueueDuplicates = "highlander_queue_requests_known_total":
        "Requests that came again and lay in a queue already.",
    QueueRefused = "highlander_queue_requests_refused_total":
        "Requests that a queue did not take, or not in time.",
    QueueDropped = "highlander_queue_requests_dropped_total":
        "Requests in a queue that made room for newer ones, and were not known to be sent.",
    QueueDamaged = "highlander_queue_places_damaged_total":
        "Damaged places in queues: a request or more is lost in each.",
    QueueSent = "highlander_queue_requests_sent_total":
        "Requests out of a queue that their endpoint has taken.",
    QueueSentBytes = "highlander_queue_sent_bytes_total": "Body bytes of those.",
    QueueRejected = "highlander_queue_requests_rejected_total":
        "Requests out of a queue that their endpoint has rejected for good, as with 400 or 409.",
    QueueSetAside = "highlander_queue_requests_set_aside_total":
        "Requests in a queue that were set aside, because the endpoint denies their source.",
    QueueSkipped = "highlander_queue_requests_skipped_total":
        "Requests in a queue that an operator has dropped with ctl skip.",
    QueueUnsendable = "highlander_queue_requests_unsendable_total":
        "Requests out of a queue that can't be sent, and were dropped.",
    QueueRetried = "highlander_queue_retries_total":
        "Tries of a request out of a queue that will be tried again.",
    WeightsUnreadable = "highlander_weights_unreadable_total":
        "Weights that are no number and count as 0.",
}

impl Counter {
    /// Converts a count to the unit in the metric's name.
    pub fn in_metric_unit(self, count: u64) -> f64 {
        match self {
            Counter::BridgedMillis | Counter::HandOverMillis => count as f64 / 1000.0,
            _ => count as f64,
        }
    }
}

/// One thread's counters for one endpoint.
#[derive(Debug, Default)]
pub struct EndpointCounters {
    answers: [AtomicU64; AnswerClass::ALL.len()],
    /// Time from the start of a request to the head of its answer, if one came.
    pub duration: Histogram,
}

/// Counters of one thread. Two threads never write to the same cache line.
#[derive(Debug)]
pub struct Counters {
    counters: CachePadded<[AtomicU64; Counter::ALL.len()]>,
    requests: CachePadded<[Histogram; RequestOutcome::ALL.len()]>,
    endpoints: Box<[CachePadded<EndpointCounters>]>,
}

impl Default for Counters {
    fn default() -> Self {
        Counters::with_endpoint_count(0)
    }
}

impl Counters {
    /// Makes the counters of a thread that sends to this many endpoints.
    pub fn with_endpoint_count(endpoints: usize) -> Counters {
        Counters {
            counters: CachePadded::new([const { AtomicU64::new(0) }; Counter::ALL.len()]),
            requests: CachePadded::default(),
            endpoints: (0..endpoints).map(|_| CachePadded::default()).collect(),
        }
    }

    /// Adds `amount`. Only the owning thread may call this and the other `add_*` methods.
    pub fn add(&self, counter: Counter, amount: u64) {
        add(&self.counters[counter as usize], amount);
    }

    /// Counts an answered request, with the time since its head was read.
    pub fn add_request(&self, outcome: RequestOutcome, span: Nanos) {
        self.requests[outcome as usize].add(span);
    }

    /// Counts the result of a request to the endpoint with this number. `span` is the time until
    /// its answer, if one came. An endpoint without counters is ignored.
    pub fn add_endpoint_answer(&self, endpoint: usize, class: AnswerClass, span: Option<Nanos>) {
        if let Some(endpoint_counters) = self.endpoints.get(endpoint) {
            add(&endpoint_counters.answers[class as usize], 1);
            span.into_iter().for_each(|span| endpoint_counters.duration.add(span));
        }
    }

    /// Current value. Any thread may call this and the methods below.
    pub fn value(&self, counter: Counter) -> u64 {
        self.counters[counter as usize].load(Ordering::Relaxed)
    }

    pub fn request_durations(&self, outcome: RequestOutcome) -> &Histogram {
        &self.requests[outcome as usize]
    }

    pub fn endpoint_answers(&self, endpoint: usize, class: AnswerClass) -> u64 {
        let endpoint_counters = self.endpoints.get(endpoint);
        endpoint_counters.map_or(0, |endpoint_counters| {
            endpoint_counters.answers[class as usize].load(Ordering::Relaxed)
        })
    }

    pub fn endpoint_durations(&self, endpoint: usize) -> Option<&Histogram> {
        self.endpoints.get(endpoint).map(|endpoint_counters| &endpoint_counters.duration)
    }
}

fn add(place: &AtomicU64, amount: u64) {
    // Plain loads and stores replace a locked add, because there is one writer.
    place.store(place.load(Ordering::Relaxed) + amount, Ordering::Relaxed);
}

/// Load of a core, read by the thread that hands out connections.
#[derive(Debug, Default)]
pub struct CoreLoad {
    /// Connections that the core has, or that are on their way to it.
    pub connections: CachePadded<AtomicU64>,
    /// The core's longest recent [turn](crate::runtime::clock::Turns) in nanoseconds, as of its
    /// last tick.
    pub longest_turn: AtomicU64,
}

macro_rules! labels {
    ($(#[$doc:meta])* $type:ident: $($(#[$one:meta])* $name:ident = $word:literal,)*) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $type {
            $($(#[$one])* $name,)*
        }

        impl $type {
            pub const ALL: &[$type] = &[$($type::$name,)*];

            /// Value of the metric's label.
            pub fn name(self) -> &'static str {
                match self { $($type::$name => $word,)* }
            }
        }
    };
}

labels! {
    /// Result of a request that was read to its end.
    RequestOutcome:
    /// The endpoint or the queues have accepted the request.
    Forwarded = "forwarded",
    /// Another node has answered the request.
    Relayed = "relayed",
    /// Samples of the request wait in the ledger.
    Held = "held",
    /// The request came from a standby and is not remote write.
    Standby = "standby",
    /// All samples of the request had been delivered before.
    Covered = "covered",
    /// This node answered 503, or another node did not lead the group.
    Refused = "refused",
    /// This node answered 502 or 504.
    Failed = "failed",
    /// This node answered 4xx.
    Malformed = "malformed",
}

labels! {
    /// Answer of an endpoint. Answers that an operator would react to in the same way share a
    /// label.
    AnswerClass:
    Ok = "2xx",
    Moved = "3xx",
    /// Samples are out of order or too old, or the body is not understood.
    BadRequest = "400",
    Unauthorized = "401",
    Forbidden = "403",
    /// The path or the tenant is wrong.
    NotFound = "404",
    /// Thanos' status for out-of-order samples.
    Conflict = "409",
    TooLarge = "413",
    /// The endpoint does not support this version or this compression.
    Unsupported = "415",
    TooMany = "429",
    Client = "4xx",
    Server = "5xx",
    /// The endpoint did not connect, read or answer in time.
    Timeout = "timeout",
    /// The endpoint accepts no connections, or broke one off.
    Unreachable = "unreachable",
    /// The TLS connection failed.
    Tls = "tls",
    /// The answer is not HTTP.
    Unreadable = "unreadable",
}

impl AnswerClass {
    pub fn of_status(status: u16) -> AnswerClass {
        match status {
            200..=299 => AnswerClass::Ok,
            300..=399 => AnswerClass::Moved,
            400 => AnswerClass::BadRequest,
            401 => AnswerClass::Unauthorized,
            403 => AnswerClass::Forbidden,
            404 => AnswerClass::NotFound,
            409 => AnswerClass::Conflict,
            413 => AnswerClass::TooLarge,
            415 => AnswerClass::Unsupported,
            429 => AnswerClass::TooMany,
            402..=499 => AnswerClass::Client,
            500..=599 => AnswerClass::Server,
            _ => AnswerClass::Unreadable,
        }
    }
}

/// Upper bounds of all buckets but the last, in seconds. An endpoint nearby answers in half a
/// millisecond; a Prometheus waits thirty seconds.
pub const BUCKET_ENDS_SECONDS: [f64; 14] =
    [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0, 10.0, 30.0];

const BUCKET_ENDS_NANOS: [u64; BUCKET_ENDS_SECONDS.len()] = bucket_ends_in_nanos();

const fn bucket_ends_in_nanos() -> [u64; BUCKET_ENDS_SECONDS.len()] {
    let mut nanos = [0; BUCKET_ENDS_SECONDS.len()];
    let mut place = 0;
    while place < BUCKET_ENDS_SECONDS.len() {
        // Half a nanosecond is added because the product may be a hair too small.
        nanos[place] = (BUCKET_ENDS_SECONDS[place] * 1e9 + 0.5) as u64;
        place += 1;
    }
    nanos
}

/// Durations of one thread, counted by bucket.
#[derive(Debug, Default)]
pub struct Histogram {
    buckets: [AtomicU64; BUCKET_ENDS_SECONDS.len() + 1],
    nanos: AtomicU64,
}

/// Sum of several histograms at the time of reading.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HistogramSum {
    /// Counts by bucket, the shortest first.
    pub buckets: [u64; BUCKET_ENDS_SECONDS.len() + 1],
    /// Sum of all durations.
    pub nanos: Nanos,
}

impl Histogram {
    /// Adds a duration. Only the owning thread may call it.
    pub fn add(&self, span: Nanos) {
        let place = BUCKET_ENDS_NANOS
            .iter()
            .position(|end| span.0 <= *end)
            .unwrap_or(BUCKET_ENDS_SECONDS.len());
        // Plain loads and stores replace a locked add, as in `Counters`.
        for (cell, amount) in [(&self.buckets[place], 1), (&self.nanos, span.0)] {
            cell.store(cell.load(Ordering::Relaxed).wrapping_add(amount), Ordering::Relaxed);
        }
    }

    /// Adds the counts to `sum`. Any thread may call it.
    pub fn add_to(&self, sum: &mut HistogramSum) {
        for (bucket, cell) in sum.buckets.iter_mut().zip(&self.buckets) {
            *bucket += cell.load(Ordering::Relaxed);
        }
        sum.nanos.0 = sum.nanos.0.wrapping_add(self.nanos.load(Ordering::Relaxed));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::metrics::HistogramSum;

    #[test]
    fn every_counter_has_a_place_and_a_name_of_its_own() {
        let counters = Counters::default();
        for (place, counter) in Counter::ALL.iter().enumerate() {
            assert_eq!(*counter as usize, place);
            counters.add(*counter, place as u64);
            counters.add(*counter, 1);
            assert_eq!(counters.value(*counter), place as u64 + 1);
            assert!(
                counter.name().starts_with("highlander_") && counter.name().ends_with("_total")
            );
        }
        let names: std::collections::BTreeSet<_> = Counter::ALL.iter().map(|c| c.name()).collect();
        assert_eq!(names.len(), Counter::ALL.len());
    }

    #[test]
    fn answers_of_each_endpoint_are_counted_in_a_place_of_their_own() {
        let counters = Counters::with_endpoint_count(2);
        for (place, class) in AnswerClass::ALL.iter().enumerate() {
            assert_eq!(*class as usize, place);
            counters.add_endpoint_answer(1, *class, (place == 0).then_some(Nanos(1)));
            counters.add_endpoint_answer(2, *class, None);
        }
        assert!(AnswerClass::ALL.iter().all(|class| counters.endpoint_answers(1, *class) == 1));
        assert!(AnswerClass::ALL.iter().all(|class| counters.endpoint_answers(0, *class)
            + counters.endpoint_answers(2, *class)
            == 0));
        let mut spans = HistogramSum::default();
        counters.endpoint_durations(1).expect("there are two").add_to(&mut spans);
        assert_eq!(
            spans.buckets.iter().sum::<u64>(),
            1,
            "an endpoint that says nothing has no span"
        );
    }

    #[test]
    fn every_outcome_has_a_place_of_its_own() {
        let counters = Counters::default();
        for (place, outcome) in RequestOutcome::ALL.iter().enumerate() {
            assert_eq!(*outcome as usize, place);
            let mut spans = HistogramSum::default();
            counters.add_request(*outcome, Nanos(1));
            counters.request_durations(*outcome).add_to(&mut spans);
            assert_eq!(spans.buckets.iter().sum::<u64>(), 1);
        }
    }

    #[test]
    fn every_status_is_counted_by_itself_or_by_its_class() {
        for status in 0..=999 {
            let (name, exact) = (AnswerClass::of_status(status).name(), status.to_string());
            let class = format!("{}xx", status / 100);
            let is_ours = (200..600).contains(&status);
            assert!(
                name == exact || name == class || (!is_ours && name == "unreadable"),
                "{status}"
            );
        }
    }

    fn sum(all: &[&Histogram]) -> HistogramSum {
        let mut sum = HistogramSum::default();
        all.iter().for_each(|histogram| histogram.add_to(&mut sum));
        sum
    }

    #[test]
    fn a_span_falls_into_the_first_bucket_that_does_not_end_before_it() {
        for (place, end) in BUCKET_ENDS_NANOS.iter().enumerate() {
            let histogram = Histogram::default();
            histogram.add(Nanos(*end));
            histogram.add(Nanos(end + 1));
            let mut expected =
                HistogramSum { nanos: Nanos(2 * end + 1), ..HistogramSum::default() };
            expected.buckets[place] = 1;
            expected.buckets[place + 1] = 1;
            assert_eq!(sum(&[&histogram]), expected, "{end}");
        }
        assert_eq!((BUCKET_ENDS_NANOS[0], BUCKET_ENDS_NANOS[2]), (500_000, 2_500_000));
        assert!(BUCKET_ENDS_SECONDS.is_sorted());
    }

    #[test]
    fn the_histograms_of_several_threads_are_added_up() {
        let (one, other) = (Histogram::default(), Histogram::default());
        one.add(Nanos(1));
        other.add(Nanos(2));
        other.add(Nanos(u64::MAX / 2));
        let spans = sum(&[&one, &other]);
        assert_eq!((spans.buckets[0], spans.buckets[BUCKET_ENDS_SECONDS.len()]), (2, 1));
        assert_eq!(spans.nanos, Nanos(u64::MAX / 2 + 3));
    }
}
