//! Gets native histograms by remote read. The query API has their bounds as rounded text, and lacks their schema.

use std::collections::BTreeMap;

use super::writer::Point;
use crate::verify::api::{Labels, QueryApi};
use crate::verify::rounds::Sample;
use crate::wire::remote_write::protobuf::{Fields, put_bytes, put_int64};

/// Fields of `prometheus.Query`, of its matchers, and of `prometheus.Histogram`.
const QUERY_START: u32 = 1;
const QUERY_END: u32 = 2;
const QUERY_MATCHER: u32 = 3;
const MATCHER_NAME: u32 = 2;
const MATCHER_VALUE: u32 = 3;
const SCHEMA: u32 = 4;
const RESET_HINT: u32 = 14;
const TIMESTAMP: u32 = 15;
/// The field of a request's queries, a response's results, a result's series, and a series' labels.
const ITEMS: u32 = 1;
/// The schema -53 in zigzag encoding. Remote write 1.0 has no custom buckets.
const CUSTOM_BUCKETS: i64 = 105;
/// The only hint that does not refer to the replica's own previous sample.
const GAUGE: i64 = 3;

/// Returns those of the chosen samples that can be written exactly.
pub fn exact_points(
    replicas: &[QueryApi],
    labels: &Labels,
    chosen: &[(usize, Sample)],
) -> Vec<Point> {
    let mut read = BTreeMap::new();
    let point = |(replica, sample): &(usize, Sample)| {
        if !sample.is_histogram {
            return Some(Point::Float(*sample));
        }
        let span = [sample.time, chosen.last()?.1.time];
        let all =
            read.entry(*replica).or_insert_with(|| histograms(&replicas[*replica], labels, span));
        all.as_mut()?.remove(&sample.time).map(Point::Histogram)
    };
    chosen.iter().filter_map(point).collect()
}

fn histograms(
    replica: &QueryApi,
    labels: &Labels,
    [start, end]: [i64; 2],
) -> Option<BTreeMap<i64, Vec<u8>>> {
    let (mut request, mut query) = (Vec::new(), Vec::new());
    put_int64(&mut query, QUERY_START, start);
    put_int64(&mut query, QUERY_END, end);
    for (name, value) in labels {
        let mut matcher = Vec::new();
        put_bytes(&mut matcher, MATCHER_NAME, name.as_bytes());
        put_bytes(&mut matcher, MATCHER_VALUE, value.as_bytes());
        put_bytes(&mut query, QUERY_MATCHER, &matcher);
    }
    put_bytes(&mut request, ITEMS, &query);
    let response = replica.remote_read(&request)?;
    // Series with further labels match too.
    let series = messages(&response, ITEMS)
        .flat_map(|it| messages(it, ITEMS))
        .min_by_key(|it| messages(it, ITEMS).count())?;
    Some(messages(series, Point::HISTOGRAM_FIELD).filter_map(for_writing).collect())
}

/// Returns a histogram's time, and its message.
fn for_writing(histogram: &[u8]) -> Option<(i64, Vec<u8>)> {
    let (mut fields, mut time, mut message) = (Fields::of(histogram), None, Vec::new());
    while let Some(field) = fields.next_with_bytes() {
        let (number, value, whole) = field.ok()?;
        match (number, value.int64().ok()) {
            (SCHEMA, Some(CUSTOM_BUCKETS)) => return None,
            (RESET_HINT, hint) if hint != Some(GAUGE) => continue,
            (TIMESTAMP, at) => time = at,
            _ => {}
        }
        message.extend_from_slice(whole);
    }
    Some((time?, message))
}

fn messages(message: &[u8], number: u32) -> impl Iterator<Item = &[u8]> {
    Fields::of(message)
        .map_while(Result::ok)
        .filter(move |it| it.0 == number)
        .filter_map(|it| it.1.bytes().ok())
}
