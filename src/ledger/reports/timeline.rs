//! The last hour of a group: which source's samples were stored when, and where another filled in.

use crate::base::time::{Millis, UnixMillis};

/// The time that one cell of the timeline covers.
pub const CELL: Millis = Millis(30_000);
/// Cells in a row of the timeline: one hour.
pub const CELLS: usize = 120;
/// Bounds the rows, since replicas may get a new name at each restart. The row that has been
/// inactive longest is evicted.
const ROWS_MAX: usize = 8;

/// The most notable thing that a source did during a 30-second cell of the timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Activity {
    Silent,
    /// The source pushed, and all of its samples were covered.
    Standby,
    Stored,
    Filled,
}

/// One source's activity during the last hour.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    pub source: String,
    /// The cell number of the last element of `cells`.
    last: i64,
    cells: [Activity; CELLS],
}

/// What each source of a group did during the last hour, for the status page.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Timeline {
    pub rows: Vec<Row>,
}

/// Returns the number of the cell in which a time lies.
pub fn cell_of(time: UnixMillis) -> i64 {
    time.0.div_euclid(CELL.0 as i64)
}

impl Row {
    pub fn at(&self, cell: i64) -> Activity {
        let place = usize::try_from(cell - self.last + CELLS as i64 - 1).ok();
        place.and_then(|place| self.cells.get(place).copied()).unwrap_or(Activity::Silent)
    }
}

impl Timeline {
    /// Returns whether the source's current cell already shows this activity, or a more notable
    /// one.
    pub fn has(&self, source: &str, activity: Activity, now: UnixMillis) -> bool {
        let row = self.rows.iter().find(|row| row.source == source);
        row.map_or(Activity::Silent, |row| row.at(cell_of(now))) >= activity
    }

    pub fn add(&mut self, source: &str, activity: Activity, now: UnixMillis) {
        let last = cell_of(now);
        self.rows.retain(|row| last - row.last < CELLS as i64);
        let place = self.rows.iter().position(|row| row.source == source);
        let before = place.map(|place| self.rows.remove(place));
        let at = |place| before.as_ref().map(|row| row.at(last + 1 - (CELLS - place) as i64));
        let mut cells = std::array::from_fn(|place| at(place).unwrap_or(Activity::Silent));
        cells[CELLS - 1] = activity.max(cells[CELLS - 1]);
        self.rows.truncate(ROWS_MAX - 1);
        self.rows.insert(0, Row { source: source.to_owned(), last, cells });
    }
}

#[cfg(test)]
mod tests {
    use super::Activity::*;
    use super::*;

    fn at(cell: i64) -> UnixMillis {
        UnixMillis(cell * CELL.0 as i64)
    }

    #[test]
    fn a_cell_keeps_the_most_notable_activity_for_an_hour() {
        let mut timeline = Timeline::default();
        for (activity, cell) in [(Stored, 1), (Filled, 2), (Standby, 2), (Standby, 4)] {
            timeline.add("a", activity, at(cell));
        }
        let cells = [0, 1, 2, 3, 4, 5].map(|cell| timeline.rows[0].at(cell));
        assert_eq!(cells, [Silent, Stored, Filled, Silent, Standby, Silent]);
        assert!(timeline.has("a", Stored, at(2)) && !timeline.has("a", Stored, at(4)));
        timeline.add("a", Stored, at(121));
        assert_eq!([1, 2].map(|cell| timeline.rows[0].at(cell)), [Silent, Filled]);
    }

    #[test]
    fn sources_with_ever_new_names_take_few_rows() {
        let mut timeline = Timeline::default();
        (0..100).for_each(|cell| timeline.add(&cell.to_string(), Stored, at(cell)));
        assert_eq!((timeline.rows.len(), &timeline.rows[0].source[..]), (ROWS_MAX, "99"));
    }
}
