//! The simulated storage: its moods, and its reading of a request.

use highlander::wire::remote_write::protobuf::{Fields, take_varint};
use highlander::wire::remote_write::protocol::Protocol;
use highlander::wire::remote_write::{snappy, v1};

use crate::cluster::sender::Point;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mood {
    Well,
    /// Answers 503 and stores nothing.
    Failing,
    /// Stores and does not answer.
    Mute,
    /// Neither stores nor answers.
    Gone,
    Slow,
    /// Answers 400. The storage has decided, so the samples count as stored.
    Rejecting,
    /// Answers 429 and stores nothing.
    Throttling,
    /// Answers 429, and stores half of the series.
    ThrottlingPart,
}

impl Mood {
    /// Returns whether the storage has this sample of a request afterwards.
    pub fn stores(self, point: &Point) -> bool {
        match self {
            Mood::Well | Mood::Mute | Mood::Slow | Mood::Rejecting => true,
            Mood::Failing | Mood::Gone | Mood::Throttling => false,
            Mood::ThrottlingPart => point.series.is_multiple_of(2),
        }
    }
}

pub fn read(protocol: Protocol, body: &[u8]) -> Vec<Point> {
    let body = snappy::decode(body, 1 << 20).expect("the simulation writes it");
    match protocol {
        Protocol::V1 => read_v1(&body),
        Protocol::V2 => read_v2(&body).expect("the simulation writes it"),
    }
}

fn read_v1(body: &[u8]) -> Vec<Point> {
    let mut all = Vec::new();
    v1::walk(body, &mut |series| {
        let number = series.labels().find(|(name, _)| *name == b"i").map(|(_, value)| value);
        let number = number.and_then(number_of).expect("the simulation writes it");
        all.extend(
            series.samples().filter_map(|sample| point(number, sample.timestamp_ms, sample.value)),
        );
    })
    .expect("the simulation writes it");
    all
}

fn read_v2(body: &[u8]) -> Option<Vec<Point>> {
    let fields: Vec<_> = Fields::of(body).collect::<Result<_, _>>().ok()?;
    let of = |wanted: u32| fields.iter().filter(move |(number, _)| *number == wanted);
    let symbols: Vec<&[u8]> = of(4).filter_map(|(_, value)| value.bytes().ok()).collect();
    let mut all = Vec::new();
    for (_, series) in of(5) {
        let mut labels = Vec::new();
        for field in Fields::of(series.bytes().ok()?) {
            let (number, value) = field.ok()?;
            let mut message = value.bytes().ok()?;
            if number == 1 {
                while !message.is_empty() {
                    labels.push(*symbols.get(take_varint(&mut message).ok()? as usize)?);
                }
                continue;
            }
            let sample: Vec<_> = Fields::of(message).collect::<Result<_, _>>().ok()?;
            let part = |wanted: u32| sample.iter().find(|it| it.0 == wanted).map(|it| it.1);
            let pair = labels.chunks(2).find(|pair| pair[0] == b"i")?;
            let value = part(1).map_or(Ok(0.0), |value| value.double()).ok()?;
            // Time 0 is left out, as every zero is.
            let time = part(2).map_or(Ok(0), |time| time.int64()).ok()?;
            all.extend(point(number_of(pair[1])?, time, value));
        }
    }
    Some(all)
}

fn number_of(text: &[u8]) -> Option<usize> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// The value shows whether the sample has come through unharmed. A stale marker of the proxy's is no point.
fn point(series: usize, at: i64, value: f64) -> Option<Point> {
    assert!(value.is_nan() || value as i64 == at, "a value was changed: {value} at {at}");
    (!value.is_nan()).then_some(Point { series, at })
}
