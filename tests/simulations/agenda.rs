//! Future events in the order of time. Of two at one time, the one that was planned first comes first.

/// Time, order of planning, and place of the event, in one number that is quick to compare.
type When = u128;

fn when(at: u64, order: u32, place: usize) -> When {
    When::from(at) << 64 | When::from(order) << 32 | place as When
}

pub struct Agenda<H> {
    order: u32,
    /// The next event last. Most new ones come next or nearly so, which makes this quicker than a heap.
    soon: Vec<When>,
    /// Events by their places in `soon`. Places are used again.
    planned: Vec<Option<H>>,
    free: Vec<usize>,
}

impl<H> Default for Agenda<H> {
    fn default() -> Agenda<H> {
        Agenda { order: 0, soon: Vec::new(), planned: Vec::new(), free: Vec::new() }
    }
}

impl<H> Agenda<H> {
    pub fn plan(&mut self, at: u64, happens: H) {
        self.order += 1;
        let place = self.free.pop().unwrap_or_else(|| {
            self.planned.push(None);
            self.planned.len() - 1
        });
        self.planned[place] = Some(happens);
        let (new, mut slot) = (when(at, self.order, place), self.soon.len());
        self.soon.push(new);
        while slot > 0 && self.soon[slot - 1] < new {
            self.soon[slot] = self.soon[slot - 1];
            slot -= 1;
        }
        self.soon[slot] = new;
    }

    /// Returns the time of the next event.
    pub fn next_at(&self) -> Option<u64> {
        self.soon.last().map(|it| (it >> 64) as u64)
    }

    /// Returns the next event, unless it is later than `now`.
    pub fn next_until(&mut self, now: u64) -> Option<(u64, H)> {
        let next = self.soon.pop_if(|it| (*it >> 64) as u64 <= now)?;
        let place = next as u32 as usize;
        self.free.push(place);
        self.planned[place].take().map(|happens| ((next >> 64) as u64, happens))
    }
}
