//! A remote write request that is written anew: in version 1.0, in halves, or without invalid series.
//!
//! Claims, for any bytes, for requests that were made up, and for those with bytes changed:
//! * Nothing panics, whatever the body refers to.
//! * In 1.0 a request has the points that it had: the same labels, kind and time, as the slow reference
//!   reads them. Only a histogram of 2.0 may have become the samples of classic series. Its two halves together have them too.
//! * A repaired request has the samples that it had, but for those that are counted as taken out. It has
//!   nothing more to repair.
//! * Relabelling that changes no label keeps all points, and one that drops all series counts all samples.

use highlander::wire::remote_write::converted::ConvertedHistograms;
use highlander::wire::remote_write::invalid_series::repair;
use highlander::wire::remote_write::protocol::{Point, Protocol};
use highlander::wire::remote_write::relabelled::relabelled;
use highlander::wire::remote_write::series::SeriesHasher;
use highlander::wire::remote_write::snappy;
use highlander::wire::remote_write::write_request::WriteRequest;

use crate::choices::Choices;
use crate::made::{Body, World, spoil};
use crate::support::reference::{self, Labels};

pub fn on_input(bytes: &[u8]) {
    let Some((how, rest)) = bytes.split_first() else { return };
    let choices = &mut Choices::of(rest);
    match how % 4 {
        0 => check(Protocol::V1, rest),
        1 => check(Protocol::V2, rest),
        made => {
            let all = World::make(choices).series(choices);
            let mut body = Body::make(choices, &all);
            if made == 3 {
                spoil(choices, &mut body.bytes);
            }
            check(body.protocol, &body.bytes);
        }
    }
}

/// Low enough to be reached.
const DECODED_BYTES_MAX: usize = 1 << 15;

fn check(protocol: Protocol, message: &[u8]) {
    let head = b"POST /w HTTP/1.1\r\nContent-Length: 0\r\n\r\n";
    let bytes = [&head[..], &snappy::encode(message).expect("it is small")].concat();
    let request = WriteRequest::new(bytes, head.len(), protocol);
    let halves = request.halves(DECODED_BYTES_MAX);
    let repaired = repair(&request, DECODED_BYTES_MAX);
    let [kept, dropped] =
        [true, false].map(|stays| relabelled(protocol, message, DECODED_BYTES_MAX, |_| Ok(stays)));
    // The reference has no bounds, so it reads only what has passed these.
    let mut known = ConvertedHistograms::default();
    let Ok(in_version_1) = request.in_version_1(DECODED_BYTES_MAX, known.of_tenant(0)) else {
        return;
    };
    let Some(all) = points(&request) else { return };
    if let (Ok(kept), Ok(dropped)) = (kept, dropped) {
        assert_eq!(
            points(&request.with_message(&kept.message).expect("it is small")).as_ref(),
            Some(&all)
        );
        assert_eq!(
            dropped.dropped.iter().map(|it| it.len()).sum::<usize>(),
            all.iter().filter(|it| it.1 != Point::Exemplar as u8).count()
        );
    }
    assert_eq!(in_version_1.protocol(), Protocol::V1);
    let converted = points(&in_version_1).expect("it is well-formed");
    let histograms = |all: &[Dated]| all.iter().filter(|it| it.1 == Point::Histogram as u8).count();
    match histograms(&all) - histograms(&converted) {
        0 => assert_eq!(converted, all),
        // Custom buckets have become several samples, or a stale marker one.
        _ => assert!(protocol == Protocol::V2 && converted.len() >= all.len()),
    }
    if let Some(halves) = halves.expect("it was converted, so it can be read") {
        let mut both = halves.map(|half| points(&half).expect("it is well-formed")).concat();
        both.sort();
        assert_eq!(both, all);
    }
    if let Some(repaired) = repaired.expect("it was converted, so it can be read") {
        let left = repaired.request.as_ref().map(|it| points(it).expect("it is well-formed"));
        let samples = |all: &[Dated]| all.iter().filter(|it| it.1 != Point::Exemplar as u8).count();
        assert_eq!(samples(&left.unwrap_or_default()) + repaired.samples as usize, samples(&all));
        let again = repaired.request.map(|valid| repair(&valid, 2 * DECODED_BYTES_MAX));
        assert!(again.is_none_or(|again| again.is_ok_and(|again| again.is_none())));
    }
}

/// A digest of the labels, the kind and the time of a point.
type Dated = (u128, u8, i64);

/// Returns the sorted points of a request, `None` if the reference calls it malformed.
fn points(request: &WriteRequest) -> Option<Vec<Dated>> {
    let message = snappy::decode(request.body(), 1 << 20).expect("it is ours");
    let hasher = SeriesHasher::new(7);
    let digest = |labels: &Labels| reference::identity(&hasher, labels).0;
    let mut all = Vec::new();
    for series in reference::decode(request.protocol(), &message)?.into_iter().filter_map(|it| it.1)
    {
        let labels = digest(&series.labels);
        all.extend(series.points.iter().map(|it| (labels, it.point as u8, it.timestamp_ms)));
    }
    all.sort();
    Some(all)
}
