//! The judge: compares what the replicas had of one series with what the storage has.
//!
//! It knows the truth from the world alone: when each replica scraped, which of those samples it was
//! acknowledged for, and what arrived at the storage. It imports nothing from the program.
//!
//! | finding | meaning |
//! |---|---|
//! | missing | a replica has a sample in a stretch of more than one and a half intervals without a stored one |
//! | doubled | samples of two replicas are stored less than half an interval apart |
//! | out of order | a sample arrived behind a newer one, or a second time |
//! | false marker | a stale marker is stored between two consecutive samples of another replica |
//! | missing marker | the last that any replica had is a stale marker, and the storage ends with an earlier round's value |
//!
//! The only tolerance is [`Interval::jitter`], which is far less than a round. The judge makes no exception:
//! its caller's world may recognise a finding as one of the known limits, and then counts it.

/// A sample, by its replica and its time in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Sample {
    pub time: i64,
    pub replica: usize,
    pub is_marker: bool,
}

/// The distance between two scrapes of one replica, around some time. It varies while the interval is
/// changed, and where the exporter gives its samples their times.
#[derive(Clone, Copy, Debug)]
pub struct Interval {
    pub shortest: i64,
    /// A longer distance between two stored samples is a gap.
    pub gap: i64,
    /// The most by which a scrape is late, or a time is rounded.
    pub jitter: i64,
}

impl Interval {
    pub fn even(interval: i64, jitter: i64) -> Interval {
        Interval { shortest: interval, gap: interval + interval / 2, jitter }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding {
    /// With the stored samples before and after it.
    Missing {
        sample: Sample,
        before: Option<Sample>,
        after: Option<Sample>,
    },
    Doubled(Sample, Sample),
    OutOfOrder {
        sample: Sample,
        behind: Sample,
    },
    FalseMarker {
        marker: Sample,
        goes_on: Sample,
    },
    MissingMarker(Sample),
}

pub struct Case<'c> {
    /// The samples that their replicas were acknowledged for, by time.
    pub acknowledged: &'c [Sample],
    /// The samples at the storage, in the order of their arrival.
    pub stored: &'c [Sample],
    pub interval: &'c dyn Fn(i64) -> Interval,
}

impl Case<'_> {
    pub fn findings(&self) -> Vec<Finding> {
        let mut stored = self.stored.to_vec();
        stored.sort();
        stored.dedup();
        let values: Vec<Sample> = stored.iter().copied().filter(|it| !it.is_marker).collect();
        let markers = stored.iter().filter(|it| it.is_marker);
        let mut all: Vec<Finding> = self.out_of_order().collect();
        all.extend(values.windows(2).filter_map(|pair| self.doubled(pair[0], pair[1])));
        all.extend(self.acknowledged.iter().filter_map(|sample| self.missing(*sample, &values)));
        all.extend(markers.flat_map(|marker| self.false_markers(*marker)));
        all.extend(self.missing_marker(stored.last().copied()));
        all
    }

    fn out_of_order(&self) -> impl Iterator<Item = Finding> {
        let mut newest: Option<Sample> = None;
        self.stored.iter().filter_map(move |&sample| {
            match newest.filter(|it| it.time >= sample.time) {
                Some(behind) => Some(Finding::OutOfOrder { sample, behind }),
                None => {
                    newest = Some(sample);
                    None
                }
            }
        })
    }

    fn doubled(&self, one: Sample, next: Sample) -> Option<Finding> {
        let Interval { shortest, jitter, .. } = (self.interval)(next.time);
        let is_doubled =
            one.replica != next.replica && next.time - one.time < shortest / 2 - jitter;
        is_doubled.then_some(Finding::Doubled(one, next))
    }

    fn missing(&self, sample: Sample, values: &[Sample]) -> Option<Finding> {
        let place = values.partition_point(|it| it.time < sample.time);
        let (before, after) =
            (place.checked_sub(1).map(|it| values[it]), values.get(place).copied());
        let Interval { gap, jitter, .. } = (self.interval)(sample.time);
        // A third of the shortest gap is half an interval.
        let is_near = |it: Option<Sample>| {
            it.is_some_and(|it| (it.time - sample.time).abs() <= gap / 3 + jitter)
        };
        let is_bridged =
            before.zip(after).is_some_and(|(one, next)| next.time - one.time <= gap + 2 * jitter);
        let is_there = sample.is_marker || is_near(before) || is_near(after) || is_bridged;
        (!is_there).then_some(Finding::Missing { sample, before, after })
    }

    fn false_markers(&self, marker: Sample) -> impl Iterator<Item = Finding> {
        let Interval { shortest, jitter, .. } = (self.interval)(marker.time);
        let (before, after) = self
            .acknowledged
            .split_at(self.acknowledged.partition_point(|it| it.time <= marker.time));
        let near = after.iter().take_while(move |it| it.time <= marker.time + shortest + jitter);
        near.filter(move |it| it.replica != marker.replica && !it.is_marker).filter_map(
            move |&goes_on| {
                let last = before.iter().rfind(|it| it.replica == goes_on.replica)?;
                let is_consecutive =
                    !last.is_marker && goes_on.time - last.time <= shortest + jitter;
                is_consecutive.then_some(Finding::FalseMarker { marker, goes_on })
            },
        )
    }

    fn missing_marker(&self, newest_stored: Option<Sample>) -> Option<Finding> {
        let last = self.acknowledged.last().filter(|it| it.is_marker)?;
        let open = newest_stored.filter(|it| !it.is_marker)?;
        let Interval { gap, jitter, .. } = (self.interval)(last.time);
        // Within one round, a replica's marker says nothing against another's value.
        let has_ended = self
            .acknowledged
            .iter()
            .rfind(|it| it.replica == open.replica)
            .is_some_and(|it| it.is_marker);
        (has_ended || last.time - open.time > gap / 3 + jitter)
            .then_some(Finding::MissingMarker(*last))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads "a0 b4 a10!": replicas, seconds, and a mark for a stale marker.
    fn samples(text: &str) -> Vec<Sample> {
        let sample = |word: &str| Sample {
            time: 1000 * word[1..].trim_end_matches('!').parse::<i64>().expect("a number"),
            replica: usize::from(word.as_bytes()[0] - b'a'),
            is_marker: word.ends_with('!'),
        };
        text.split_whitespace().map(sample).collect()
    }

    fn findings(acknowledged: &str, stored: &str) -> Vec<String> {
        let (acknowledged, stored) = (&samples(acknowledged), &samples(stored));
        let all =
            Case { acknowledged, stored, interval: &|_| Interval::even(10_000, 20) }.findings();
        let kind = |it: &Finding| {
            format!("{it:?}").chars().take_while(char::is_ascii_alphabetic).collect()
        };
        all.iter().map(kind).collect()
    }

    #[test]
    fn one_sample_a_round_of_any_replica_is_right() {
        let both = "a0 b4 a10 b14 a20 b24";
        for stored in ["a0 a10 a20", "b4 b14 b24", "a0 b14 a20", "b4 a10 b24"] {
            assert_eq!(findings(both, stored), [""; 0], "{stored}");
        }
        assert_eq!(findings("a0 b4 a10! b14! a20 b24", "a0 a10! a20"), [""; 0]);
    }

    #[test]
    fn a_single_wrong_sample_is_found_wherever_it_is() {
        let both = "a0 b4 a10 b14 a20 b24";
        let cases: [(&str, &str, &[&str]); 9] = [
            (both, "a0 a20", &["Missing", "Missing"]),
            (both, "a10 a20", &["Missing", "Missing"]),
            (both, "a0 a10", &["Missing", "Missing"]),
            ("a0 b14 a20", "a0 a20", &["Missing"]),
            (both, "a0 a10 b14 a20", &["Doubled"]),
            (both, "a0 a20 a10", &["OutOfOrder"]),
            (both, "a0 a10 a10 a20", &["OutOfOrder"]),
            ("a0 b4 a10! b14 a20", "a0 a10! b14 a20", &["FalseMarker"]),
            ("a0 b4 a10! b14!", "a0", &["MissingMarker"]),
        ];
        for (acknowledged, stored, expected) in cases {
            assert_eq!(findings(acknowledged, stored), expected, "{stored}");
        }
    }
}
