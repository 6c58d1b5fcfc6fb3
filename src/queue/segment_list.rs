//! All segments of a queue, from the oldest to the one that is written: which is full, which may be
//! deleted.

use std::collections::VecDeque;

use crate::base::source_key::SourceKey;
use crate::queue::format::{HEAD_BYTES, Sequence};
use crate::queue::settings::StoreSettings;
use crate::queue::tenant_shares::TenantShares;

/// The number and size of one segment file of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentInfo {
    /// Sequence of the first record; names the file.
    pub number: Sequence,
    /// Readable bytes. Preallocated space behind them does not count.
    pub bytes: u64,
    /// Last record, `None` for segments from before the start. Numbers between this and the next
    /// segment belong to no record: their write has failed.
    pub last: Option<Sequence>,
}

/// Segment that takes the next records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SegmentChoice {
    CurrentSegment,
    NewSegment,
    /// The queue has reached `max_size`.
    Full,
}

/// A queue's segment files from oldest to newest, with the accounting against `max_size`.
#[derive(Debug)]
pub struct SegmentList {
    segments: VecDeque<SegmentInfo>,
    bytes: u64,
    bytes_max: u64,
    /// Space of the records that are [set aside](super::set_aside).
    aside_bytes: u64,
    /// Size at which a segment is full.
    segment_bytes: u64,
    /// The last segment is still written. Segments from before the start are never continued,
    /// because the bytes behind their end are unknown.
    is_last_open: bool,
    shares: TenantShares,
}

impl SegmentList {
    pub fn new(segments: Vec<SegmentInfo>, settings: &StoreSettings) -> SegmentList {
        let bytes = segments.iter().map(|segment| segment.bytes).sum();
        let (bytes_max, segment_bytes) = (settings.bytes_max, settings.segment_bytes());
        SegmentList {
            segments: segments.into(),
            bytes,
            bytes_max,
            aside_bytes: 0,
            segment_bytes,
            is_last_open: false,
            shares: TenantShares::default(),
        }
    }

    /// Returns where records of this many bytes go.
    pub fn place_for(&self, bytes: u64) -> SegmentChoice {
        let open = self.segments.back().filter(|_| self.is_last_open);
        let fits = open.is_some_and(|segment| segment.bytes + bytes <= self.segment_bytes);
        let head = if fits { 0 } else { HEAD_BYTES as u64 };
        // However much is set aside, the other sources keep one segment, and an empty queue accepts
        // any request.
        let kept = self.segment_bytes.max(bytes + HEAD_BYTES as u64).min(self.bytes_max);
        match self.bytes + bytes + head {
            all if all > self.bytes_max.saturating_sub(self.aside_bytes).max(kept) => {
                SegmentChoice::Full
            }
            _ if fits => SegmentChoice::CurrentSegment,
            _ => SegmentChoice::NewSegment,
        }
    }

    /// Sets the space used by denied records outside the segments, which counts against `max_size`.
    pub fn set_aside_bytes(&mut self, bytes: u64) {
        self.aside_bytes = bytes;
    }

    /// Returns whether an empty queue could hold records of this many bytes.
    pub fn can_hold(&self, bytes: u64) -> bool {
        bytes + HEAD_BYTES as u64 <= self.bytes_max
    }

    /// Returns the bytes to preallocate for a segment that begins with `bytes`.
    pub fn preallocation_bytes(&self, bytes: u64) -> u64 {
        let left = self.bytes_max.saturating_sub(self.bytes);
        self.segment_bytes.min(left).max(bytes)
    }

    /// Returns the size of another spare file, or `None` if there is no room for it. All segments,
    /// `others` bytes of spare files and the growth of the current segment must still fit.
    pub fn spare_file_bytes(&self, others: u64) -> Option<u64> {
        let all = self.bytes + self.aside_bytes + others + 2 * self.segment_bytes;
        (all <= self.bytes_max).then_some(self.segment_bytes)
    }

    /// Adds a new segment that holds only its head.
    pub fn on_begun(&mut self, number: Sequence) {
        assert!(self.segments.back().is_none_or(|last| last.number < number), "numbers rise");
        assert!(!self.is_last_open, "one segment at a time is appended to");
        self.segments.push_back(SegmentInfo { number, bytes: HEAD_BYTES as u64, last: None });
        self.bytes += HEAD_BYTES as u64;
        self.is_last_open = true;
    }

    pub fn on_appended(&mut self, bytes: u64, last: Sequence) {
        if let Some(segment) = self.segments.back_mut() {
            segment.bytes += bytes;
            segment.last = Some(last);
            self.bytes += bytes;
        }
    }

    /// Counts bytes of the last segment for a tenant.
    pub fn on_stored_for(&mut self, tenant: SourceKey, bytes: u64) {
        if let Some(segment) = self.segments.back() {
            self.shares.on_stored(segment.number, tenant, bytes);
        }
    }

    /// Returns whether the queue is full for this tenant, once `pending` more bytes are written.
    pub fn is_full_for(&self, tenant: SourceKey, pending: u64) -> bool {
        let room = self.bytes_max.saturating_sub(self.aside_bytes).max(self.segment_bytes);
        self.shares.is_used_up(tenant, room.saturating_sub(self.bytes + pending))
    }

    pub fn on_closed(&mut self) {
        self.is_last_open = false;
    }

    /// Returns whether records are still appended to this segment.
    pub fn is_open(&self, number: Sequence) -> bool {
        self.is_last_open && self.segments.back().is_some_and(|last| last.number == number)
    }

    pub fn first(&self) -> Option<SegmentInfo> {
        self.segments.front().copied()
    }

    /// Returns the oldest segment if it may be deleted: it lies before `needed` and is not written
    /// any more.
    pub fn deletable(&self, needed: Sequence) -> Option<SegmentInfo> {
        self.first().filter(|segment| segment.number < needed && !self.is_open(segment.number))
    }

    /// Removes the oldest segment from the list.
    pub fn on_removed(&mut self) {
        if let Some(segment) = self.segments.pop_front() {
            self.bytes -= segment.bytes;
            self.shares.on_removed(segment.number);
        }
    }

    pub fn segment(&self, number: Sequence) -> Option<SegmentInfo> {
        let place = self.segments.binary_search_by_key(&number, |segment| segment.number).ok()?;
        self.segments.get(place).copied()
    }

    /// Returns the segment that follows the one of this number.
    pub fn after(&self, number: Sequence) -> Option<SegmentInfo> {
        let place = self.segments.partition_point(|segment| segment.number <= number);
        self.segments.get(place).copied()
    }

    pub fn last(&self) -> Option<SegmentInfo> {
        self.segments.back().copied()
    }

    /// Returns the written length of the newest segment, 0 if there is none.
    pub fn last_bytes(&self) -> u64 {
        self.last().map_or(0, |segment| segment.bytes)
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn segments() -> SegmentList {
        let segments = [(1, 100), (5, 200)].map(|(number, bytes)| SegmentInfo {
            number: Sequence(number),
            bytes,
            last: None,
        });
        SegmentList::new(
            segments.into(),
            &StoreSettings { bytes_max: 4000, ..StoreSettings::default() },
        )
    }

    #[test]
    fn a_segment_that_was_there_is_not_appended_to() {
        let mut segments = segments();
        assert_eq!(segments.place_for(10), SegmentChoice::NewSegment);
        segments.on_begun(Sequence(9));
        segments.on_appended(10, Sequence(12));
        assert_eq!(segments.last().and_then(|segment| segment.last), Some(Sequence(12)));
        assert_eq!(
            (segments.place_for(450), segments.place_for(451)),
            (SegmentChoice::CurrentSegment, SegmentChoice::NewSegment)
        );
        assert_eq!(segments.bytes(), 350);
        segments.on_closed();
        assert_eq!(segments.place_for(10), SegmentChoice::NewSegment);
    }

    #[test]
    fn what_does_not_fit_under_the_maximum_is_full() {
        let mut segments = segments();
        assert_eq!(
            (segments.place_for(3660), segments.place_for(3661)),
            (SegmentChoice::NewSegment, SegmentChoice::Full)
        );
        segments.on_removed();
        assert_eq!(segments.place_for(3661), SegmentChoice::NewSegment);
        assert_eq!(segments.preallocation_bytes(10), 500);
        assert_eq!(
            (segments.spare_file_bytes(2800), segments.spare_file_bytes(2801)),
            (Some(500), None)
        );
        assert_eq!(segments.preallocation_bytes(1000), 1000);
        assert!(segments.can_hold(3960) && !segments.can_hold(3961));
    }

    #[test]
    fn only_what_lies_before_the_needed_one_is_released() {
        let mut segments = segments();
        segments.on_begun(Sequence(9));
        assert_eq!(segments.deletable(Sequence(1)), None);
        assert_eq!(segments.deletable(Sequence(5)).map(|it| it.number), Some(Sequence(1)));
        segments.on_removed();
        segments.on_removed();
        assert_eq!(segments.deletable(Sequence(99)), None, "it is appended to");
        assert_eq!(
            (segments.after(Sequence(5)), segments.after(Sequence(9))),
            (segments.first(), None)
        );
        assert_eq!(segments.segment(Sequence(9)), segments.first());
        assert_eq!(segments.segment(Sequence(8)), None);
    }
}
