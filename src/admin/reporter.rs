//! The thread that exchanges [reports](super::peers), losses and [facts](crate::sender::facts) with the other nodes.
//!
//! Each node passes on all losses that it knows, not only its own. So a loss is listed for as long as any node lives.

use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use crossbeam::channel::{Receiver, RecvTimeoutError, Sender, bounded, select};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::admin::overview::Overview;
use crate::admin::peers::{ITEMS_MAX, Peers, REPORT_EVERY, split_report};
use crate::admin::seat_cache::Extent;
use crate::admin::state::AdminState;
use crate::base::text::shortened;
use crate::base::time::{Millis, UnixMillis};
use crate::cluster::cluster_handle::ClusterHandle;
use crate::cluster::message::REPORT_BYTES_MAX;
use crate::diagnosis::snapshot::Snapshot;
use crate::incidents::loss_list::Loss;
use crate::sender::destinations::First;
use crate::sender::facts::Fact;

/// A request that has been queued for no longer than this is no backlog.
const QUEUED_BRIEFLY: Millis = Millis(1_000);
/// A piece's texts are shortened to each of these lengths in turn, until it fits into a datagram.
const TEXT_TRUNCATION_BYTES: [usize; 4] = [usize::MAX, 600, 300, 80];
/// An entry has three numbers of at most 20 digits, and their keys.
const DESTINATIONS_PER_PIECE: usize = REPORT_BYTES_MAX / 100;
/// With a login for each of a thousand tenants, a rotation takes about 20 s.
const DESTINATIONS_PER_REPORT: usize = 100;

/// A handle to the thread that exchanges status reports with the other nodes.
pub struct ReporterThread {
    /// Wakes the thread to send a report at once. Dropping it stops the thread.
    nudge: Sender<()>,
    thread: JoinHandle<()>,
}

/// The state of the thread that exchanges status reports and losses with the other nodes.
struct Reporter {
    state: Arc<AdminState>,
    cluster: Arc<ClusterHandle>,
    peers: Peers,
    /// The time of the last report. This node's losses that have grown since are sent with the
    /// next.
    last_reported_at: UnixMillis,
    /// Index of the next loss to resend. All losses are resent in rotation, one per report.
    next_loss_index: usize,
    /// Losses before this index are resent in larger batches, for a node that has just joined.
    loss_catch_up_end_index: usize,
    unsent_facts: Vec<Fact>,
    unsent_destinations: Vec<First>,
    /// Index of the next absence to resend.
    next_absence_index: usize,
}

/// Starts the thread that exchanges status reports with the other nodes. `configured` is the number
/// of nodes that `--cluster-connect` names.
pub fn start(
    state: Arc<AdminState>,
    cluster: Arc<ClusterHandle>,
    configured: usize,
) -> io::Result<ReporterThread> {
    let (peers, last_reported_at) = (Peers::new(configured), state.clock.unix_now());
    let reporter = Reporter {
        state,
        cluster,
        peers,
        last_reported_at,
        next_loss_index: 0,
        loss_catch_up_end_index: 0,
        unsent_facts: Vec::new(),
        unsent_destinations: Vec::new(),
        next_absence_index: 0,
    };
    let (nudge, nudges) = bounded(1);
    let thread =
        thread::Builder::new().name("reports".into()).spawn(move || reporter.run(&nudges))?;
    Ok(ReporterThread { nudge, thread })
}

impl ReporterThread {
    pub fn report_now(&self) {
        // A full channel means that a report is due anyway.
        let _ = self.nudge.try_send(());
    }

    /// Sends a last report, and stops the thread.
    pub fn stop(self) {
        drop(self.nudge);
        // The thread does not panic.
        let _ = self.thread.join();
    }
}

impl Reporter {
    fn run(mut self, nudges: &Receiver<()>) {
        let mut due = Millis(0);
        loop {
            let woken = select! {
                recv(nudges) -> nudge => nudge.map_err(RecvTimeoutError::from),
                recv(self.cluster.news()) -> _ => Err(RecvTimeoutError::Timeout),
                default(due.since(self.state.clock.now()).into()) => Err(RecvTimeoutError::Timeout),
            };
            let now = self.state.clock.now();
            let has_joined = self.receive_peer_reports(now);
            if now >= due || has_joined || woken != Err(RecvTimeoutError::Timeout) {
                due = now.after(REPORT_EVERY);
                let overview = Overview::of(&self.state, Extent::Changed);
                self.report(&overview, has_joined);
                self.cluster.set_delivering(is_delivering(&overview.snapshot));
            }
            if woken == Err(RecvTimeoutError::Disconnected) {
                return;
            }
        }
    }

    /// Processes received reports and membership changes. Returns whether a node has joined.
    fn receive_peer_reports(&mut self, now: Millis) -> bool {
        let (living, unix_now) = (self.cluster.other_nodes(), self.state.clock.unix_now());
        // Read reports before updating the members: a departed node's last report announces its
        // shutdown.
        let pieces = std::iter::from_fn(|| self.cluster.peer_reports.pop());
        let pieces = pieces.filter_map(|(from, bytes)| {
            Some((from, serde_json::from_slice::<Value>(&bytes).ok()?))
        });
        let mut facts = Vec::new();
        for (from, piece) in pieces {
            if let Ok(firsts) = Vec::<First>::deserialize(&piece["destinations"]) {
                self.state.ledgers.context.values.on_destinations(&firsts);
                continue;
            }
            match Loss::from_json(&piece["loss"]) {
                Some(loss) => {
                    let node = loss.node.clone().or_else(|| Some(from.to_string()));
                    self.state.ledgers.context.losses.on_reported(Loss { node, ..loss });
                }
                None => match Fact::deserialize(&piece["sender"]) {
                    Ok(fact) => facts.push(fact),
                    Err(_) => self.peers.on_report_piece(from, piece, now),
                },
            }
        }
        let has_joined = self.peers.on_members(&living, now, unix_now);
        self.state.peers.store(Arc::new(self.peers.clone()));
        let mut values = self.state.ledgers.context.values.all.lock_blocking();
        facts.into_iter().for_each(|it| values.on_fact(it, now));
        if has_joined {
            values.on_node_joined(now);
            self.unsent_facts.clear();
            self.unsent_destinations.clear();
        }
        has_joined
    }

    /// Sends this node's status and some losses to the other nodes. After a node `has_joined`, all
    /// losses are resent in batches.
    fn report(&mut self, overview: &Overview, has_joined: bool) {
        let since = std::mem::replace(&mut self.last_reported_at, overview.snapshot.time.unix_now);
        // Leave out losses that are open-ended, where no source is pushing: the report has them as
        // faults. If this node died, other nodes would never see such a loss end.
        let losses = overview.snapshot.losses.iter().map(|it| &it.loss);
        let losses = Vec::from_iter(losses.filter(|it| it.noted.is_some()));
        if has_joined || self.next_loss_index >= losses.len() {
            (self.next_loss_index, self.loss_catch_up_end_index) =
                (0, if has_joined { losses.len() } else { 0 });
        }
        let count = if self.next_loss_index < self.loss_catch_up_end_index { ITEMS_MAX } else { 1 };
        let repeated = losses.iter().skip(self.next_loss_index).take(count);
        self.next_loss_index += count;
        // Send each update in two reports, so that one lost datagram does not leave an entry out of
        // date.
        let has_changed = |it: &&&Loss| {
            let grown = it.noted.filter(|_| it.node.is_none());
            grown.max(it.acknowledged) >= Some(since.before(REPORT_EVERY))
        };
        let sent = losses.iter().filter(has_changed).take(ITEMS_MAX).chain(repeated);
        let pieces = sent.map(|loss| json!({ "loss": loss.to_json() }));
        let pieces = pieces.chain(split_report(&overview.report()));
        let pieces = pieces.chain(self.next_destinations()).chain(self.next_facts());
        for piece in pieces.chain(self.next_absences(since.before(REPORT_EVERY))) {
            // If the queue is full, the piece is left for the next report.
            encode_to_fit(piece)
                .into_iter()
                .for_each(|bytes| _ = self.cluster.own_reports.push(bytes));
        }
    }

    /// Returns the next of the first destinations, which have a rotation of their own: until a node
    /// has them, it may put two teams into one group.
    fn next_destinations(&mut self) -> Vec<Value> {
        let unsent = &mut self.unsent_destinations;
        if unsent.is_empty() {
            *unsent = self.state.ledgers.context.values.destinations.load().all();
        }
        let next = unsent.split_off(unsent.len().saturating_sub(DESTINATIONS_PER_REPORT));
        next.chunks(DESTINATIONS_PER_PIECE).map(|it| json!({ "destinations": it })).collect()
    }

    /// Returns the absences and rosters that have changed since then, and some others in rotation.
    fn next_absences(&mut self, since: UnixMillis) -> Vec<Value> {
        let all = Vec::from_iter(
            self.state.ledgers.context.values.all.lock_blocking().absences.entries(),
        );
        let (mut sent, others): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|it| it.1.noted_at >= since.0);
        sent.truncate(ITEMS_MAX / 2);
        let from = if self.next_absence_index < others.len() { self.next_absence_index } else { 0 };
        self.next_absence_index = from + ITEMS_MAX - sent.len();
        sent.extend(others.into_iter().take(self.next_absence_index).skip(from));
        sent.into_iter()
            .map(|(key, entry)| json!({ "sender": Fact::Absence(key, entry) }))
            .collect()
    }

    /// Returns the next of this node's conclusions about senders, which are all sent in rotation.
    fn next_facts(&mut self) -> Vec<Value> {
        if self.unsent_facts.is_empty() {
            self.unsent_facts =
                self.state.ledgers.context.values.all.lock_blocking().facts(self.state.clock.now());
        }
        let next = self.unsent_facts.drain(..self.unsent_facts.len().min(ITEMS_MAX));
        next.map(|fact| json!({ "sender": fact })).collect()
    }
}

/// Returns whether no request waits for an endpoint. A group's next leader would overtake it.
fn is_delivering(snapshot: &Snapshot) -> bool {
    let recent = snapshot.time.unix_now.before(QUEUED_BRIEFLY);
    snapshot.queues.iter().filter_map(|it| it.oldest).all(|it| it >= recent)
        && !snapshot.has_waiting_requests()
}

/// Serializes one piece of a report, shortening its texts until it fits into a datagram.
fn encode_to_fit(mut piece: Value) -> Option<Vec<u8>> {
    TEXT_TRUNCATION_BYTES.into_iter().find_map(|bytes_max| {
        shorten(&mut piece, bytes_max);
        Some(piece.to_string().into_bytes()).filter(|it| it.len() <= REPORT_BYTES_MAX)
    })
}

/// Truncates the texts in one datagram of a report. Names stay whole, because they identify a group.
fn shorten(value: &mut Value, bytes_max: usize) {
    for (key, value) in value.as_object_mut().into_iter().flatten() {
        match (key.as_str(), value) {
            ("text" | "words" | "remedy" | "title" | "label", Value::String(text)) => {
                *text = shortened(text, bytes_max).into_owned()
            }
            ("command" | "ctl" | "problem", command) if bytes_max < TEXT_TRUNCATION_BYTES[2] => {
                *command = Value::Null
            }
            ("examples", Value::Array(all)) => all.truncate(bytes_max / TEXT_TRUNCATION_BYTES[2]),
            (_, value) => shorten(value, bytes_max),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::incidents::loss_list::LossCause;

    #[test]
    fn the_largest_loss_fits_into_a_datagram_with_its_names_and_numbers() {
        let loss = Loss::new(LossCause::Rejected, "\"ä".repeat(500), UnixMillis(i64::MAX));
        let (group, examples) =
            (Some(("t".repeat(256), "g".repeat(256))), vec!["\"".repeat(240); 3]);
        let loss =
            Loss { group, examples, samples: u64::MAX, endpoint: Some("e".repeat(64)), ..loss };
        let bytes = encode_to_fit(json!({ "loss": loss.to_json() })).expect("it fits");
        let piece: Value = serde_json::from_slice(&bytes).expect("JSON");
        let read = Loss::from_json(&piece["loss"]).expect("a loss");
        assert_eq!(
            (read.group, read.endpoint, read.samples),
            (loss.group, loss.endpoint, loss.samples)
        );
    }
}
