//! Everything that the ledgers of a process share.

use std::sync::Arc;

use crate::base::time::{Millis, UnixMillis};
use crate::election::group_state::GroupRegistry;
use crate::election::thread_settings::SharedThreadSettings;
use crate::incidents::loss_list::LossList;
use crate::ledger::io::body_reader::BodyReader;
use crate::ledger::io::history::HandoverHistory;
use crate::ledger::io::label_table::LabelTable;
use crate::ledger::io::memory::HoldMemory;
use crate::ledger::io::searches::Searches;
use crate::runtime::log::Log;
use crate::sender::io::shared_values::SharedValues;
use crate::upstream::known_sources::KnownSources;
use crate::wire::remote_write::series::SeriesHasher;

/// The settings, memory budget, caches and reports that all ledgers of a process share.
pub struct LedgerContext {
    pub groups: Arc<GroupRegistry>,
    pub settings: SharedThreadSettings,
    pub memory: Arc<HoldMemory>,
    pub history: Arc<HandoverHistory>,
    pub losses: Arc<LossList>,
    /// The evidence on which label values name a sender.
    pub values: Arc<SharedValues>,
    /// Each source's name and newest credentials.
    pub known_sources: Arc<KnownSources>,
    /// Operators' running searches for a series.
    pub searches: Searches,
    pub hasher: SeriesHasher,
    /// Caches the series ID of each label set that has been parsed.
    pub label_table: Arc<LabelTable>,
    pub log: Log,
}

impl LedgerContext {
    pub fn body_reader(&self, decoded_bytes_max: usize) -> BodyReader {
        BodyReader::new(self.hasher.clone(), decoded_bytes_max).with_cache(self.label_table.clone())
    }
}

/// The current time on the monotonic and the wall clock. A ledger never reads a clock itself, so
/// that a simulation can drive it.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    pub now: Millis,
    pub unix_now: UnixMillis,
}

impl Moment {
    /// Converts an earlier monotonic time to wall-clock time.
    pub fn unix_at(self, then: Millis) -> UnixMillis {
        self.unix_now.before(self.now.since(then))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::log::{Format, Level};
    use crate::wire::remote_write::protocol::Protocol;
    use crate::wire::remote_write::replica_labels::ReplicaLabels;
    use crate::wire::remote_write::snappy;
    use crate::wire::remote_write::v1::{Sample, WriteRequestBuilder};

    impl LedgerContext {
        pub fn for_test(groups: GroupRegistry) -> LedgerContext {
            LedgerContext {
                groups: Arc::new(groups),
                settings: crate::election::thread_settings::ThreadSettings::default().shared(),
                memory: Arc::new(HoldMemory::new(1 << 30)),
                history: Arc::default(),
                losses: Arc::default(),
                values: Arc::default(),
                known_sources: Arc::default(),
                searches: Searches::default(),
                hasher: SeriesHasher::new(1),
                label_table: Arc::default(),
                log: Log::start(Level::Error, Format::Text).expect("a thread"),
            }
        }
    }

    #[test]
    fn a_series_that_one_reader_has_parsed_is_known_to_all_others() {
        let context = LedgerContext::for_test(GroupRegistry::new(1, 1));
        let mut request = WriteRequestBuilder::default();
        request.push(&[("__name__", "up")], &[Sample { value: 1.0, timestamp_ms: 1 }]);
        let body = snappy::encode(&request.finish()).expect("it is small");
        let empty = context.label_table.bytes();
        let [first, second] = [(); 2].map(|()| {
            let (body, labels) = ((Protocol::V1, &body[..]), ReplicaLabels::default());
            context
                .body_reader(1 << 20)
                .open(body, (&labels, None), &[])
                .expect("it is well-formed");
            context.label_table.bytes()
        });
        assert!(empty < first && first == second, "{empty}, {first}, {second}");
    }
}
