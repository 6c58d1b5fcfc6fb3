//! Requests of which a sample is not settled yet.
//!
//! Each sample lies with its request, in 32 bytes. The unsettled samples of a series are linked in the order
//! of their times, whichever request they came in. So a series finds what waits without a table of its own,
//! and a request is freed in one piece.

use std::collections::VecDeque;

use crate::base::time::Millis;
use crate::ledger::link::{Link, RequestIndex};
use crate::ledger::series::{Kind, Stamp};
use crate::ledger::sources::Slot;
use crate::ledger::steps::PackedPace;
use crate::ledger::table::SeriesIndex;

/// Number of a request in one ledger. Never used twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Waiting,
    InFlight,
    /// The endpoints may have stored it without saying so. It goes again, and no other in its place.
    Refused,
    Settled,
}

#[derive(Clone, Copy, Debug)]
pub struct HeldSample {
    pub time: i64,
    pub next: Link,
    pub series: SeriesIndex,
    /// The pace of the series when the sample came. Once it has gone, the one by which it was chosen.
    pub pace: PackedPace,
    pub kind: Kind,
    pub state: State,
    /// The rule has seen it and chosen a newer sample, so it fills no gap.
    pub is_passed_over: bool,
}

const _: () = assert!(size_of::<HeldSample>() == 32);

#[derive(Debug)]
pub struct HeldRequest {
    pub id: RequestId,
    pub source: Slot,
    pub arrived: Millis,
    pub samples: Vec<HeldSample>,
    /// Number of samples that are not settled, and one more while the request is being taken in.
    unsettled: usize,
    /// The sources that its samples wait for, each with the earliest [horizon](super::sources::horizon).
    pub awaited: Vec<(Slot, i64)>,
    /// A sample has waited long enough then.
    pub due: Millis,
    is_ready: bool,
}

impl HeldRequest {
    /// A sample waits until `due`, or until the source has passed the horizon.
    pub fn on_waiting(&mut self, awaited: Option<(Slot, i64)>, due: Millis) {
        self.due = self.due.min(due);
        let Some((source, horizon)) = awaited else { return };
        match self.awaited.iter_mut().find(|(other, _)| *other == source) {
            Some((_, earliest)) => *earliest = horizon.min(*earliest),
            None => self.awaited.push((source, horizon)),
        }
    }
}

#[derive(Debug, Default)]
pub struct HeldRequests {
    all: Vec<Option<HeldRequest>>,
    free: Vec<RequestIndex>,
    /// Requests of which a sample may go. The id tells whether the index is still theirs.
    ready: VecDeque<(RequestIndex, RequestId)>,
    released: VecDeque<(RequestId, Slot)>,
    next_id: u64,
    bytes: usize,
}

impl HeldRequests {
    /// Begins to take in a request of so many samples. [`HeldRequests::on_complete`] ends that.
    pub fn add(&mut self, source: Slot, samples: usize, arrived: Millis) -> RequestIndex {
        self.next_id += 1;
        self.bytes += size_of::<HeldRequest>() + samples * size_of::<HeldSample>();
        let (id, samples, due) =
            (RequestId(self.next_id), Vec::with_capacity(samples), Millis(u64::MAX));
        let request = HeldRequest {
            id,
            source,
            arrived,
            samples,
            unsettled: 1,
            awaited: Vec::new(),
            due,
            is_ready: false,
        };
        let index = self.free.pop().unwrap_or_else(|| {
            self.all.push(None);
            RequestIndex(self.all.len() as u32 - 1)
        });
        self.all[index.0 as usize] = Some(request);
        index
    }

    pub fn push(&mut self, request: RequestIndex, sample: HeldSample) -> Link {
        let held = &mut self[request];
        held.unsettled += 1;
        held.samples.push(sample);
        Link { request, place: held.samples.len() as u32 - 1 }
    }

    pub fn on_complete(&mut self, request: RequestIndex) {
        self.count_down(request);
    }

    /// Ends a sample that is not linked any more. The last one releases its request.
    pub fn settle(&mut self, link: Link) {
        debug_assert!(self[link].state != State::Settled, "a sample ends once");
        self[link].state = State::Settled;
        self.count_down(link.request);
    }

    fn count_down(&mut self, index: RequestIndex) {
        self[index].unsettled -= 1;
        if let Some(request) = self.all[index.0 as usize].take_if(|it| it.unsettled == 0) {
            self.bytes -=
                size_of::<HeldRequest>() + request.samples.len() * size_of::<HeldSample>();
            self.released.push_back((request.id, request.source));
            self.free.push(index);
        }
    }

    /// Returns the samples of a series from `first` on.
    pub fn chain(&self, first: Link) -> impl Iterator<Item = Link> + Clone {
        std::iter::successors(first.some(), |link| self[*link].next.some())
    }

    /// Puts a sample into the chain that begins at `first`, behind all that are not newer.
    pub fn link(&mut self, first: &mut Link, link: Link) {
        let time = self[link].time;
        let before = self.chain(*first).take_while(|other| self[*other].time <= time).last();
        let place = match before {
            Some(before) => &mut self[before].next,
            None => first,
        };
        self[link].next = std::mem::replace(place, link);
    }

    pub fn unlink(&mut self, first: &mut Link, link: Link) {
        let before = self.chain(*first).take_while(|other| *other != link).last();
        let next = std::mem::replace(&mut self[link].next, Link::NONE);
        match before {
            Some(before) => self[before].next = next,
            None => *first = next,
        }
    }

    /// The rule has chosen a sample, and none of those from `first` up to it that are newer than `stored`.
    pub fn pass_over(&mut self, mut first: Link, chosen: Link, stored: Option<Stamp>) {
        while first != chosen {
            let sample = &mut self[first];
            sample.is_passed_over |= stored.is_none_or(|stored| sample.time > stored.time());
            first = sample.next;
        }
    }

    pub fn stamp(&self, link: Link) -> Stamp {
        Stamp::new(self[link].time, self[link.request].source, self[link].kind)
    }

    pub fn set_ready(&mut self, index: RequestIndex) {
        if !std::mem::replace(&mut self[index].is_ready, true) {
            self.ready.push_back((index, self[index].id));
        }
    }

    pub fn set_ready_where(&mut self, is_ready: impl Fn(&HeldRequest) -> bool) {
        let ready: Vec<_> =
            self.iter().filter(|(_, it)| is_ready(it)).map(|(index, _)| index).collect();
        ready.into_iter().for_each(|index| self.set_ready(index));
    }

    pub fn poll_ready(&mut self) -> Option<RequestIndex> {
        loop {
            let (index, id) = self.ready.pop_front()?;
            if let Some(request) = self.all[index.0 as usize].as_mut().filter(|it| it.id == id) {
                request.is_ready = false;
                return Some(index);
            }
        }
    }

    pub fn poll_released(&mut self) -> Option<(RequestId, Slot)> {
        self.released.pop_front()
    }

    pub fn iter(&self) -> impl Iterator<Item = (RequestIndex, &HeldRequest)> {
        (0..).map(RequestIndex).zip(&self.all).filter_map(|(index, it)| Some((index, it.as_ref()?)))
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl std::ops::Index<RequestIndex> for HeldRequests {
    type Output = HeldRequest;

    fn index(&self, index: RequestIndex) -> &HeldRequest {
        self.all[index.0 as usize].as_ref().expect("a request is held until its last sample ends")
    }
}

impl std::ops::IndexMut<RequestIndex> for HeldRequests {
    fn index_mut(&mut self, index: RequestIndex) -> &mut HeldRequest {
        self.all[index.0 as usize].as_mut().expect("a request is held until its last sample ends")
    }
}

impl std::ops::Index<Link> for HeldRequests {
    type Output = HeldSample;

    fn index(&self, link: Link) -> &HeldSample {
        &self[link.request].samples[link.place as usize]
    }
}

impl std::ops::IndexMut<Link> for HeldRequests {
    fn index_mut(&mut self, link: Link) -> &mut HeldSample {
        &mut self[link.request].samples[link.place as usize]
    }
}
