//! Series that break the specification, and the request without them.
//!
//! Some storages answer 500 for ever to a request with such a series, so that its valid series would
//! never arrive. Labels that are only unsorted are sorted, and their series stays: a vmagent sends all
//! of its series like that, and one outage would otherwise cost them all.

use super::encoding;
use super::error::BodyError;
use super::labels::describe;
use super::relabelled::{ChangedLabel, relabelled};
use super::transcode::Message;
use super::write_request::WriteRequest;

/// Number of series listed by name. The rest are only counted.
const NAMED_MAX: usize = 10;

/// The result of sorting a request's labels and removing its invalid series.
#[derive(Debug, Default)]
pub struct Repaired {
    /// The repaired request, or `None` if nothing valid is left.
    pub request: Option<WriteRequest>,
    /// Number of series that were taken out.
    pub series: usize,
    /// Number of their samples and histograms.
    pub samples: u64,
    /// Labels of the first series that were removed.
    pub named: Vec<String>,
}

/// Sorts unsorted labels and removes invalid series. Returns `None` if neither was necessary.
pub fn repair(
    request: &WriteRequest,
    decoded_bytes_max: usize,
) -> Result<Option<Repaired>, BodyError> {
    let bytes = encoding::decode(request.body(), decoded_bytes_max)?;
    let (protocol, mut repaired, mut has_sorted) = (request.protocol(), Repaired::default(), false);
    let valid = relabelled(protocol, &bytes, decoded_bytes_max, |labels| {
        if !labels.is_sorted_by(|one, next| *one.0 <= *next.0) {
            labels.sort_by(|one, next| one.0.cmp(&next.0));
            has_sorted = true;
        }
        let stays = are_valid(labels);
        repaired.series += usize::from(!stays);
        if !stays && repaired.named.len() < NAMED_MAX {
            repaired
                .named
                .push(describe(&Vec::from_iter(labels.iter().map(|it| (&*it.0, &*it.1)))));
        }
        Ok(stays)
    })?;
    if repaired.series == 0 && !has_sorted {
        return Ok(None);
    }
    repaired.samples = valid.dropped.iter().map(|it| it.len() as u64).sum();
    if (Message { protocol, bytes: &valid.message, decoded_bytes_max }).items()? > 0 {
        repaired.request = Some(request.with_message(&valid.message)?);
    }
    Ok(Some(repaired))
}

/// Returns whether sorted labels are UTF-8, with unique non-empty names and no empty metric name.
fn are_valid(labels: &[ChangedLabel<'_>]) -> bool {
    let is_valid = |(name, value): &ChangedLabel<'_>| {
        let has_name = !name.is_empty() && (**name != *b"__name__" || !value.is_empty());
        has_name && str::from_utf8(name).is_ok() && str::from_utf8(value).is_ok()
    };
    labels.iter().all(is_valid) && labels.array_windows().all(|[(name, _), (next, _)]| name != next)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::remote_write::labels::{Label, each_series};
    use crate::wire::remote_write::protobuf::{put_bytes, put_varint};
    use crate::wire::remote_write::protocol::Protocol;
    use crate::wire::remote_write::snappy;

    const GOOD: &[Label<'_>] =
        &[(b"__name__", b"up"), (b"empty", b""), (b"job", "\u{fc}".as_bytes())];

    /// Writes the labels as they are, each series with one sample.
    fn request(protocol: Protocol, all: &[&[Label<'_>]]) -> WriteRequest {
        let (mut message, mut symbols) = (Vec::new(), 0..);
        for labels in all {
            let (mut series, mut references) = (Vec::new(), Vec::new());
            for (name, value) in *labels {
                let mut label = Vec::new();
                for (number, text) in [(1, name), (2, value)] {
                    put_bytes(&mut label, number, text);
                    put_varint(&mut references, symbols.next().expect("it has no end"));
                    if protocol == Protocol::V2 {
                        put_bytes(&mut message, 4, text);
                    }
                }
                if protocol == Protocol::V1 {
                    put_bytes(&mut series, 1, &label);
                }
            }
            if protocol == Protocol::V2 {
                put_bytes(&mut series, 1, &references);
            }
            put_bytes(&mut series, 2, b"\x10\x01");
            put_bytes(&mut message, protocol.series_field(), &series);
        }
        WriteRequest::new(snappy::encode(&message).expect("it is small"), 0, protocol)
    }

    fn series(request: &WriteRequest) -> Vec<String> {
        let (bytes, mut all) =
            (snappy::decode(request.body(), 1000).expect("it is ours"), Vec::new());
        each_series(request.protocol(), &bytes, |labels, _| all.push(describe(labels)))
            .expect("it is well-formed");
        all
    }

    #[test]
    fn each_kind_of_invalid_series_is_taken_out_and_named() {
        let kinds: [&[Label<'_>]; 6] = [
            &[(b"a", b"1"), (b"a", b"2")],
            &[(b"a", b"1"), (b"b", b"1"), (b"a", b"1")],
            &[(b"", b"1")],
            &[(b"__name__", b"")],
            &[(b"\xff", b"1")],
            &[(b"a", b"\xc3")],
        ];
        for protocol in [Protocol::V1, Protocol::V2] {
            assert!(repair(&request(protocol, &[GOOD]), 1000).expect("it is read").is_none());
            for bad in kinds {
                let repaired = repair(&request(protocol, &[GOOD, bad, GOOD]), 1000);
                let repaired = repaired.expect("it is read").expect("a series is invalid");
                assert_eq!((repaired.series, repaired.samples, repaired.named.len()), (1, 1, 1));
                let left = series(&repaired.request.expect("two are left"));
                assert_eq!(left, [describe(GOOD), describe(GOOD)], "{bad:?}");
                let alone = repair(&request(protocol, &[bad]), 1000).expect("it is read");
                assert!(alone.expect("it is invalid").request.is_none());
            }
        }
    }

    #[test]
    fn unsorted_labels_are_sorted_and_cost_no_sample() {
        for protocol in [Protocol::V1, Protocol::V2] {
            let unsorted = request(protocol, &[&[GOOD[2], GOOD[0], GOOD[1]]]);
            let repaired = repair(&unsorted, 1000).expect("it is read").expect("it has changed");
            assert_eq!((repaired.series, repaired.samples), (0, 0));
            assert_eq!(series(&repaired.request.expect("it stays")), [describe(GOOD)]);
        }
    }
}
