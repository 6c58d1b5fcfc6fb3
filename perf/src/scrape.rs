//! Bodies for requests that are forwarded unread or queued: 2000 samples, one a series, 12 labels each.
//!
//! Labels and sizes follow Prometheus servers: about 370 bytes a sample decoded, 35 compressed. A
//! body's labels are laid out once. For each scrape only times and values are filled in, and the
//! whole is compressed anew: a Prometheus does that too, and it is little work for a shared core.

use std::ops::Range;

use crate::body::{field, next_random, varint};
use crate::fault::{During, Fault};

/// The most samples that a Prometheus sends in one request.
pub const SAMPLES: usize = 2000;

/// The series of one target follow each other and share all labels but one.
const TARGET_SERIES: usize = 500;

const SUBSYSTEMS: [&str; 5] = ["container_net", "go_memstats", "http_requests", "process", "grpc"];

// Field numbers of a write request, a series and a sample, with their wire types.
const SERIES: u8 = 1;
const LABEL: u8 = 1;
const SAMPLE: u8 = 2;
const VALUE_KEY: u8 = 1 << 3 | 1;
const TIME_KEY: u8 = 2 << 3;

/// A time between the years 1972 and 2108 takes six bytes, so that one can be written over another.
const TIME_BYTES: usize = 6;

/// The laid-out series of one request, for one scrape after the other.
pub struct Sheet {
    message: Vec<u8>,
    /// The place of each sample's value, its series, and the index of its time in the request.
    slots: Vec<(usize, usize, usize)>,
    encoder: snap::raw::Encoder,
}

impl Sheet {
    /// Lays out these series, each with `times` samples: first all of the first time, then all of
    /// the second, as scrapes follow each other.
    pub fn with_labels(series: Range<usize>, times: usize, labels: fn(usize) -> Vec<u8>) -> Self {
        let mut message = Vec::new();
        let mut slots = Vec::new();
        for time_index in 0..times {
            for number in series.clone() {
                let mut sample = vec![VALUE_KEY];
                sample.extend([0; 8]);
                sample.push(TIME_KEY);
                sample.extend([0; TIME_BYTES]);
                let content = [labels(number), field(SAMPLE, &sample)].concat();
                message.extend(field(SERIES, &content));
                slots.push((message.len() - sample.len() + 1, number, time_index));
            }
        }
        Self { message, slots, encoder: snap::raw::Encoder::new() }
    }

    /// The body of a request with these times, as many as the sheet was made for.
    pub fn body(&mut self, times_ms: &[i64]) -> Result<Vec<u8>, Fault> {
        for &(place, number, time_index) in &self.slots {
            let time_ms = times_ms[time_index];
            let time = varint(u64::try_from(time_ms).during("a time before 1970")?);
            assert_eq!(time.len(), TIME_BYTES, "a time of this century");
            let bytes = &mut self.message[place..place + 8 + 1 + TIME_BYTES];
            bytes[..8].copy_from_slice(&value(number, time_ms).to_le_bytes());
            bytes[9..].copy_from_slice(&time);
        }
        self.encoder.compress_vec(&self.message).during("snappy")
    }
}

/// Labels of a series as in a request: field after field, sorted by name.
pub fn labels(number: usize) -> Vec<u8> {
    labels_without(number, "", &[])
}

/// Labels of a more usual installation, whose metric names are less alike: 29 bytes a sample compressed.
pub fn nine_labels(number: usize) -> Vec<u8> {
    let word = format!("{:04x}", next_random(&mut ((number % TARGET_SERIES) as u64)) >> 48);
    labels_without(number, &word, &["node", "pod", "service"])
}

fn labels_without(number: usize, word: &str, names: &[&str]) -> Vec<u8> {
    let (target, metric) = (number / TARGET_SERIES, number % TARGET_SERIES);
    let name = format!("{}_metric_{metric:03}{word}_total", SUBSYSTEMS[metric % SUBSYSTEMS.len()]);
    let instance = format!("10.{}.{}.7:9090", target / 256, target % 256);
    let namespace = format!("team-{:03}-production", target % 97);
    let node = format!("ip-10-0-{}-{}.eu-1.internal", target / 250, target % 250);
    let hash = next_random(&mut (target as u64)) as u32;
    let pod = format!("application-server-{hash:08x}-{target:05x}");
    let labels = [
        ("__name__", name.as_str()),
        ("cluster", "production-eu-1"),
        ("container", "server"),
        ("endpoint", "http-metrics"),
        ("instance", &instance),
        ("job", "kubernetes-pods"),
        ("namespace", &namespace),
        ("node", &node),
        ("pod", &pod),
        ("prometheus", "monitoring/main"),
        ("service", "server-metrics"),
        ("zone", "eu-1b"),
    ];
    let label = |(name, value): &(&str, &str)| {
        field(LABEL, &[field(1, name.as_bytes()), field(2, value.as_bytes())].concat())
    };
    labels.iter().filter(|(name, _)| !names.contains(name)).flat_map(label).collect()
}

/// The value of a series at a time: counters that rise, sums of seconds, gauges of bytes, and the
/// many that stay at 0 or 1.
pub fn value(number: usize, time_ms: i64) -> f64 {
    let random = next_random(&mut (number as u64));
    let (start, rate) = ((random >> 40) as f64, (random >> 8 & 0xff) as f64);
    let elapsed_s = (time_ms % 1_000_000_000 / 1000) as f64;
    match random & 7 {
        0 => 0.0,
        1 => 1.0,
        2..=4 => start + rate * elapsed_s,
        5 | 6 => (start + rate * elapsed_s) * 0.001_37,
        _ => 4096.0 * (start + rate * elapsed_s % 97.0).floor(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: i64 = 1_770_000_000_000;

    #[test]
    fn a_body_has_the_size_of_a_real_one_and_each_scrape_another_content() {
        let mut sheet = Sheet::with_labels(4000..4000 + SAMPLES, 1, labels);
        let (one, two) = (sheet.body(&[NOW_MS]), sheet.body(&[NOW_MS + 1000]));
        let (one, two) = (one.expect("a body"), two.expect("a body"));
        assert_ne!(one, two);
        let decoded = snap::raw::decompress_len(&one).expect("a block");
        assert!((350..400).contains(&(decoded / SAMPLES)), "{decoded} bytes decoded");
        assert!((30..=40).contains(&(one.len() / SAMPLES)), "{} bytes", one.len());
        let nine = Sheet::with_labels(0..SAMPLES, 1, nine_labels).body(&[NOW_MS]).expect("a body");
        assert_eq!(nine.len() / SAMPLES, 29, "{} bytes", nine.len());
    }

    #[test]
    fn series_differ_in_their_labels_and_there_are_twelve() {
        let all: std::collections::HashSet<_> = (0..10_000).map(labels).collect();
        assert_eq!(all.len(), 10_000);
        let mut rest: &[u8] = &labels(7);
        let mut count = 0;
        while let [key, length, tail @ ..] = rest {
            assert_eq!(*key, LABEL << 3 | 2);
            rest = &tail[usize::from(*length)..];
            count += 1;
        }
        assert_eq!(count, 12);
    }
}
