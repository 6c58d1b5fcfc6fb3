//! Delivery to an endpoint: directly, or through a queue of its own.

use std::path::PathBuf;

use super::faults::Faults;
use super::named_files::NamedFiles;
use super::section::Section;
use super::values::{Parsed, duration, number_up_to, one_of, size};
use crate::base::limits::{
    QUEUE_BACKOFF, QUEUE_BYTES_MAX, QUEUE_HEAD_BYTES_MAX, QUEUE_IN_FLIGHT_MAX, QUEUE_READ_AHEAD,
    QUEUE_SENDS_MAX, QUEUE_SYNC_EVERY,
};
pub use crate::base::out_of_order::OutOfOrder;
use crate::base::time::Millis;
use crate::base::word::normalize_keyword;
use crate::queue::dispatch::SendSettings;
use crate::queue::settings::StoreSettings;
pub use crate::queue::settings::{OnFull, Sync};

/// When a request is acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// After the endpoint has acknowledged it.
    Direct,
    /// After it was stored in the endpoint's queue.
    Queued(QueueSetting),
}

/// The `queue` section of an endpoint in the configuration file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueSetting {
    /// The queue's folder, which no other queue may share.
    pub dir: PathBuf,
    /// Largest size on disk.
    pub bytes_max: u64,
    pub sync: Sync,
    /// Most requests in flight at once, as far as their order allows.
    pub in_flight_max: usize,
    /// First pause before a retry.
    pub backoff_min: Millis,
    /// Longest pause; not shorter than the first.
    pub backoff_max: Millis,
    pub on_full: OnFull,
    pub on_removed: OnRemoved,
}

/// Treatment of a queue whose endpoint a reload removes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnRemoved {
    /// Nothing more is sent, and the folder stays.
    Keep,
    /// The queue takes nothing new, and is sent to its end.
    Drain,
}

impl QueueSetting {
    /// Returns the settings of a queue that takes a direct endpoint's requests while that is down.
    pub fn for_outages(dir: PathBuf, bytes_max: u64) -> QueueSetting {
        QueueSetting {
            dir,
            bytes_max,
            sync: Sync::Every(QUEUE_SYNC_EVERY),
            // It must catch up with senders that have as many shards.
            in_flight_max: QUEUE_SENDS_MAX,
            backoff_min: QUEUE_BACKOFF.0,
            backoff_max: QUEUE_BACKOFF.1,
            on_full: OnFull::Refuse,
            on_removed: OnRemoved::Keep,
        }
    }

    /// Returns the settings for the queue on disk.
    pub fn store_settings(&self, out_of_order: OutOfOrder) -> StoreSettings {
        let in_flight_max = match self.in_flight_max {
            // Requests are sent one at a time, so a short read-ahead is enough.
            1 => QUEUE_READ_AHEAD,
            _ => QUEUE_IN_FLIGHT_MAX,
        };
        StoreSettings {
            sync: self.sync,
            bytes_max: self.bytes_max,
            on_full: self.on_full,
            in_flight_max,
            out_of_order,
        }
    }

    /// Returns the settings for the queue's sender.
    pub fn send_settings(&self, out_of_order: OutOfOrder) -> SendSettings {
        SendSettings {
            out_of_order,
            in_flight_max: self.in_flight_max,
            backoff_min: self.backoff_min,
            backoff_max: self.backoff_max,
        }
    }
}

const KEYS: &[&str] = &[
    "dir",
    "max_size",
    "sync",
    "max_in_flight",
    "min_backoff",
    "max_backoff",
    "on_full",
    "on_removed",
];

/// Reads an endpoint's `delivery`, `queue` and `out_of_order` keys.
pub fn delivery(
    section: &Section<'_>,
    named: &NamedFiles,
    faults: &mut Faults,
) -> (Delivery, OutOfOrder) {
    let orders = [("refused", OutOfOrder::Refused), ("allowed", OutOfOrder::Allowed)];
    let out_of_order = section.choice("out_of_order", &orders, faults);
    // `None` for a faulty word, beside which a queue is no further fault.
    let is_queued = match section.node("delivery") {
        Some(_) => {
            section.value("delivery", one_of(&[("direct", false), ("queued", true)]), faults)
        }
        None => Some(false),
    };
    let queue = section.section("queue", faults);
    let queue = queue.map(|queue| queue_of(&queue, named, faults));
    match (is_queued, queue) {
        (Some(true), Some(queue)) => return (Delivery::Queued(queue), out_of_order),
        (Some(true), None) if section.node("queue").is_none() => {
            section.fault("delivery", "queued needs a queue with a dir beside it", faults);
        }
        (Some(false), Some(_)) => {
            section.fault("queue", "needs delivery: queued beside it", faults)
        }
        _ => {}
    }
    (Delivery::Direct, out_of_order)
}

/// Refuses queues that can't hold every request: their sources would drop such requests, or retry
/// for ever.
pub fn reject_small_queues<'d>(
    deliveries: impl Iterator<Item = &'d Delivery>,
    body_bytes_max: usize,
    faults: &mut Faults,
) {
    let least = (body_bytes_max + QUEUE_HEAD_BYTES_MAX).div_ceil(1024);
    for (index, delivery) in deliveries.enumerate() {
        if let Delivery::Queued(queue) = delivery
            && queue.bytes_max < 1024 * least as u64
        {
            let what = format!("is less than a request may take: {least}KiB, with this --max-body");
            faults.add(&format!("remote_write[{index}].queue.max_size"), what);
        }
    }
}

/// Reads a `queue` section.
fn queue_of(section: &Section<'_>, named: &NamedFiles, faults: &mut Faults) -> QueueSetting {
    section.reject_unknown_keys(KEYS, &[], faults);
    if section.node("dir").is_none() {
        section.fault("dir", "is missing: a queue needs a folder of its own", faults);
    }
    let dir = section.text("dir", faults).unwrap_or_default();
    if dir.is_empty() && section.node("dir").is_some() {
        section.fault("dir", "names no folder", faults);
    }
    let backoff_min = section.value("min_backoff", duration, faults).unwrap_or(QUEUE_BACKOFF.0);
    let backoff_max = section.value("max_backoff", duration, faults);
    let backoff_max = backoff_max.unwrap_or(QUEUE_BACKOFF.1.max(backoff_min));
    if backoff_max < backoff_min {
        section.fault("max_backoff", "is shorter than min_backoff", faults);
    }
    let on_full = [("refuse", OnFull::Refuse), ("drop_oldest", OnFull::DropOldest)];
    let on_removed = [("keep", OnRemoved::Keep), ("drain", OnRemoved::Drain)];
    let in_flight = number_up_to(QUEUE_SENDS_MAX);
    QueueSetting {
        dir: named.path(&dir, &section.path("dir"), faults),
        bytes_max: section.value("max_size", size, faults).map_or(QUEUE_BYTES_MAX, |it| it as u64),
        sync: section.value("sync", sync, faults).unwrap_or(Sync::Every(QUEUE_SYNC_EVERY)),
        in_flight_max: section.value("max_in_flight", in_flight, faults).unwrap_or(1),
        backoff_min,
        backoff_max,
        on_full: section.choice("on_full", &on_full, faults),
        on_removed: section.choice("on_removed", &on_removed, faults),
    }
}

/// Parses a queue's `sync`: `always`, `never` or a duration.
fn sync(text: &str) -> Parsed<Sync> {
    match normalize_keyword(text).as_str() {
        "always" => Ok(Sync::Always),
        "never" => Ok(Sync::Never),
        word if word.starts_with(|c: char| c.is_ascii_digit()) => duration(text).map(Sync::Every),
        word => Err(format!("'{word}' is none of always, never, or a duration such as 200ms")),
    }
}
