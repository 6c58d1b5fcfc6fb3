//! A remote write request, kept in memory ready to be sent.
//!
//! Head and body share one allocation, which is counted by reference. A request that is being sent
//! can be held, replayed and read by another thread at the same time, without a copy.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

use twox_hash::XxHash3_128;

use super::announcement::VICTORIA_METRICS_VERSION_HEADER;
use super::converted::{ConvertedHistograms, TenantHistograms};
use super::encoding::{self, Decoder, Encoding};
use super::error::BodyError;
use super::labels::each_series;
use super::points::Counts;
use super::protobuf::Fields;
use super::protocol::Protocol;
use super::replica_labels::ReplicaLabels;
use super::snappy;
use super::transcode::Message;
use crate::base::source_key::SourceKey;
use crate::wire::http::rewrite::HeadForm;

/// Head and body of a request in one buffer.
#[derive(Clone, Debug)]
pub struct WriteRequest {
    bytes: Arc<Vec<u8>>,
    // 32-bit offsets are enough, because bodies are bounded, and keep each held request small.
    /// Offset of the head in `bytes`.
    start: u32,
    head_bytes: u32,
    protocol: Protocol,
    form: HeadForm,
    /// Replica labels still to be removed from the body, see [`WriteRequest::with_replica_labels`].
    replica_labels: Option<Arc<ReplicaLabels>>,
    /// Digest of the original body if it was changed, see [`WriteRequest::received_digest`].
    received: Option<u64>,
    source: SourceKey,
}

/// Copies a head for another body, a snappy block. Without `block_bytes` the length stays as it is.
pub fn head_for_block(head: &[u8], block_bytes: Option<usize>) -> Vec<u8> {
    // The new length may have more digits, and another version a longer name.
    let mut out = Vec::with_capacity(head.len() + 16 + block_bytes.unwrap_or_default());
    for line in head.split_inclusive(|byte| *byte == b'\n') {
        let name = line.split(|byte| *byte == b':').next().unwrap_or_default();
        if let Some(bytes) = block_bytes.filter(|_| name.eq_ignore_ascii_case(b"content-length")) {
            out.extend_from_slice(format!("Content-Length: {bytes}\r\n").as_bytes());
        } else if name.eq_ignore_ascii_case(b"content-encoding")
            && !line[name.len() + 1..].trim_ascii().eq_ignore_ascii_case(b"snappy")
        {
            out.extend_from_slice(b"Content-Encoding: snappy\r\n");
        } else if name.eq_ignore_ascii_case(VICTORIA_METRICS_VERSION_HEADER) {
            // vmagent sends this header instead of the Prometheus one when it uses zstd.
            out.extend_from_slice(b"X-Prometheus-Remote-Write-Version: 0.1.0\r\n");
        } else {
            out.extend_from_slice(line);
        }
    }
    out
}

/// Copies a complete head with the content type and the version of remote write 1.0.
fn head_for_version_1(head: &[u8]) -> Vec<u8> {
    const OLD: [&[u8]; 3] =
        [b"content-type", b"x-prometheus-remote-write-version", VICTORIA_METRICS_VERSION_HEADER];
    const NEW: &[u8] =
        b"Content-Type: application/x-protobuf\r\nX-Prometheus-Remote-Write-Version: 0.1.0\r\n";
    let mut out = Vec::with_capacity(head.len() + NEW.len());
    for line in head.split_inclusive(|byte| *byte == b'\n') {
        let name = line.split(|byte| *byte == b':').next().unwrap_or_default();
        if line == b"\r\n" {
            out.extend_from_slice(NEW);
        }
        if !OLD.iter().any(|old| name.eq_ignore_ascii_case(old)) {
            out.extend_from_slice(line);
        }
    }
    out
}

/// Returns the digest of a body, see [`WriteRequest::digest`].
pub fn digest_of(body: &[u8]) -> u128 {
    XxHash3_128::oneshot(body)
}

/// Memory besides the bytes: two reference counts, and the three words of the vector.
const OVERHEAD_BYTES: usize = 2 * size_of::<usize>() + size_of::<Vec<u8>>();

/// Largest allocation that costs only its own size. The allocator packs larger ones into pages of
/// [`PAGE_BYTES`], and the unused end of such a page counts too.
const SMALL_BLOCK_BYTES_MAX: usize = 64 * 1024;
const PAGE_BYTES: usize = 512 * 1024;

impl WriteRequest {
    /// Takes a request whose head are the first `head_bytes` of `bytes`. The head has the common
    /// form, unless [`WriteRequest::with_form`] changes it.
    pub fn new(bytes: Vec<u8>, head_bytes: usize, protocol: Protocol) -> WriteRequest {
        WriteRequest::with_offset(0, bytes, head_bytes, protocol)
    }

    /// Takes a request that begins at `start` in `bytes`.
    pub fn with_offset(
        start: usize,
        bytes: Vec<u8>,
        head_bytes: usize,
        protocol: Protocol,
    ) -> WriteRequest {
        assert!(start + head_bytes <= bytes.len(), "a head is a part of its request");
        let short = |bytes| u32::try_from(bytes).expect("a head is bounded");
        let (start, head_bytes) = (short(start), short(head_bytes));
        WriteRequest {
            bytes: Arc::new(bytes),
            start,
            head_bytes,
            protocol,
            form: HeadForm::Common,
            replica_labels: None,
            received: None,
            source: SourceKey::default(),
        }
    }

    /// Records whether the head is endpoint-neutral or already rewritten for one endpoint.
    pub fn with_form(self, form: HeadForm) -> WriteRequest {
        WriteRequest { form, ..self }
    }

    /// Declares that all series are of one replica, and still have these labels. They are removed
    /// only when the request is sent, because most standby requests never are.
    pub fn with_replica_labels(self, labels: Arc<ReplicaLabels>) -> WriteRequest {
        WriteRequest { replica_labels: Some(labels), ..self }
    }

    pub fn replica_labels(&self) -> Option<&ReplicaLabels> {
        self.replica_labels.as_deref()
    }

    /// Decodes the body, and removes any replica labels that its series still have.
    pub fn message<'d>(
        &self,
        decoder: &'d mut Decoder,
        decoded_bytes_max: usize,
    ) -> Result<Cow<'d, [u8]>, BodyError> {
        let message = decoder.decode(self.body(), decoded_bytes_max)?;
        match &self.replica_labels {
            Some(labels) => Ok(Cow::Owned(labels.strip(self.protocol, message)?.message)),
            None => Ok(Cow::Borrowed(message)),
        }
    }

    /// Returns the digest of the body as the source sent it, before any labels were removed. A
    /// retry has the same digest.
    pub fn received_digest(&self) -> u64 {
        self.received.unwrap_or_else(|| self.digest() as u64)
    }

    /// Returns the digest of the original body, or `None` if the body is unchanged.
    pub fn original_digest_if_changed(&self) -> Option<u64> {
        self.received
    }

    /// Records the digest of the body that the source originally sent.
    pub fn with_received_digest(self, digest: u64) -> WriteRequest {
        WriteRequest { received: Some(digest), ..self }
    }

    /// Declares the source that has sent the request. Copies with another head or body keep it.
    pub fn with_source(self, source: SourceKey) -> WriteRequest {
        WriteRequest { source, ..self }
    }

    pub fn source(&self) -> SourceKey {
        self.source
    }

    /// Returns whether the head is endpoint-neutral or already rewritten for one endpoint.
    pub fn form(&self) -> HeadForm {
        self.form
    }

    pub fn head(&self) -> &[u8] {
        &self.bytes[self.start as usize..self.body_start()]
    }

    /// Copies the request with another head, which must be endpoint-neutral.
    pub fn with_common_head(&self, head: &[u8]) -> WriteRequest {
        WriteRequest::new([head, self.body()].concat(), head.len(), self.protocol)
            .with_source(self.source)
    }

    /// Digest of the body. Different bodies have different digests.
    pub fn digest(&self) -> u128 {
        digest_of(self.body())
    }

    fn body_start(&self) -> usize {
        (self.start + self.head_bytes) as usize
    }

    /// Copies the request with another body, a snappy block. The head then says so.
    pub fn with_body(&self, block: &[u8]) -> WriteRequest {
        self.with_head_and_block(head_for_block(self.head(), Some(block.len())), block)
    }

    fn with_head_and_block(&self, mut bytes: Vec<u8>, block: &[u8]) -> WriteRequest {
        let head_bytes = bytes.len();
        bytes.extend_from_slice(block);
        let request = WriteRequest::new(bytes, head_bytes, self.protocol);
        request.with_form(self.form).with_source(self.source)
    }

    /// Copies the request with another message, which is compressed for it.
    pub fn with_message(&self, message: &[u8]) -> Result<WriteRequest, BodyError> {
        Ok(self.with_body(&snappy::encode(message)?))
    }

    /// Copies the request with its body in snappy, which every receiver takes.
    pub fn in_snappy(&self, decoded_bytes_max: usize) -> Result<WriteRequest, BodyError> {
        self.with_message(&encoding::decode(self.body(), decoded_bytes_max)?)
    }

    /// Copies the request in remote write 1.0 and snappy.
    pub fn in_version_1(
        &self,
        decoded_bytes_max: usize,
        histograms: TenantHistograms<'_>,
    ) -> Result<WriteRequest, BodyError> {
        let bytes = encoding::decode(self.body(), decoded_bytes_max)?;
        let message = Message { protocol: self.protocol, bytes: &bytes, decoded_bytes_max };
        let block = snappy::encode(&message.in_version_1(histograms)?)?;
        let head = head_for_block(&head_for_version_1(self.head()), Some(block.len()));
        Ok(WriteRequest { protocol: Protocol::V1, ..self.with_head_and_block(head, &block) })
    }

    /// Copies the series that have only exemplars, in remote write 1.0 and snappy.
    pub fn lone_exemplars(&self, decoded_bytes_max: usize) -> Result<WriteRequest, BodyError> {
        let mut histograms = ConvertedHistograms::default();
        let whole = self.in_version_1(decoded_bytes_max, histograms.of_tenant(0))?;
        let (message, mut lone) = (encoding::decode(whole.body(), decoded_bytes_max)?, Vec::new());
        let mut fields = Fields::of(&message);
        while let Some((_, field)) = fields.next_whole().transpose()? {
            let counts = Counts::of(Protocol::V1, field)?;
            if counts.dated() == 0 && counts.exemplars > 0 {
                lone.extend_from_slice(field);
            }
        }
        whole.with_message(&lone)
    }

    /// Copies the request without its series.
    pub fn emptied(&self) -> WriteRequest {
        // An empty message in snappy is a single byte: its length, 0.
        self.with_body(&[0])
    }

    /// Copies the request without its series, in remote write 1.0 and snappy.
    pub fn emptied_in_version_1(&self) -> Result<WriteRequest, BodyError> {
        let empty = self.emptied();
        match empty.protocol {
            Protocol::V1 => Ok(empty),
            Protocol::V2 => empty.in_version_1(1, ConvertedHistograms::default().of_tenant(0)),
        }
    }

    /// Copies the first and the second half of the request. `None`: it has a single sample.
    pub fn halves(&self, decoded_bytes_max: usize) -> Result<Option<[WriteRequest; 2]>, BodyError> {
        let bytes = encoding::decode(self.body(), decoded_bytes_max)?;
        let message = Message { protocol: self.protocol, bytes: &bytes, decoded_bytes_max };
        let items @ 2.. = message.items()? else { return Ok(None) };
        let half = |items| self.with_message(&message.part(items)?);
        Ok(Some([half(0..items / 2)?, half(items / 2..items)?]))
    }

    /// Returns whether the body is remote write, as far as the limit lets it be read.
    pub fn is_well_formed(&self, decoded_bytes_max: usize) -> bool {
        match encoding::decode(self.body(), decoded_bytes_max) {
            Ok(message) => each_series(self.protocol, &message, |_, _| {}).is_ok(),
            Err(_) => !Decoder::default().is_malformed(self.body(), decoded_bytes_max),
        }
    }

    pub fn encoding(&self) -> Encoding {
        Encoding::of(self.body())
    }

    pub fn protocol(&self) -> Protocol {
        self.protocol
    }

    /// The compressed body.
    pub fn body(&self) -> &[u8] {
        &self.bytes[self.body_start()..]
    }

    /// Returns the shared buffer, and the position of head and body in it.
    pub fn bytes(&self) -> (Arc<Vec<u8>>, Range<usize>) {
        (self.bytes.clone(), self.start as usize..self.bytes.len())
    }

    /// Head and body.
    pub fn whole(&self) -> &[u8] {
        &self.bytes[self.start as usize..]
    }

    /// Memory of the request, as the allocator counts it.
    pub fn bytes_allocated(&self) -> usize {
        allocator_bytes(self.bytes.capacity()) + OVERHEAD_BYTES
    }
}

/// Rounds a capacity up to the size that the allocator provides for it anyway.
pub fn buffer_capacity(bytes: usize) -> usize {
    let step = (bytes.max(8).next_power_of_two() / 8).max(8);
    bytes.next_multiple_of(step)
}

/// Memory that mimalloc takes for an allocation. Each power of two is split into four sizes of
/// blocks, and larger blocks share pages with an unused rest. Bodies of 70 KB take a quarter more
/// than their length; a budget that ignores this would be exceeded by a quarter.
pub fn allocator_bytes(bytes: usize) -> usize {
    let block = buffer_capacity(bytes);
    match block {
        0..=SMALL_BLOCK_BYTES_MAX => block,
        _ if block <= PAGE_BYTES => PAGE_BYTES / (PAGE_BYTES / block),
        _ => block,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use highlander::support::bodies::in_zstd;

    #[test]
    fn another_body_gets_its_own_length_and_all_else_stays() {
        let head = "POST /w HTTP/1.1\r\ncontent-length: 3\r\nX: y\r\n\r\n";
        let request =
            WriteRequest::new(format!("{head}abc").into_bytes(), head.len(), Protocol::V2);
        assert_eq!(request.body(), b"abc");
        let other = request.with_body(b"longer than before");
        let behind = WriteRequest::with_offset(
            4,
            [b"rest", &request.bytes[..]].concat(),
            head.len(),
            Protocol::V2,
        );
        assert!(
            behind.body() == request.body()
                && behind.bytes().0[behind.bytes().1] == request.bytes[..]
        );
        assert_eq!(behind.with_body(b"0").bytes, request.with_body(b"0").bytes);
        let (bytes, range) = other.bytes();
        let expected = head.replace("content-length: 3", "Content-Length: 18");
        assert_eq!(&bytes[range], format!("{expected}longer than before").as_bytes());
        assert_eq!(other.protocol(), Protocol::V2);
        assert!(request.body() != other.body());
    }

    #[test]
    fn a_held_request_is_read_without_its_replica_labels() {
        use crate::wire::remote_write::v1::{Sample, WriteRequestBuilder};

        let block = |labels: &[(&str, &str)]| {
            let mut message = WriteRequestBuilder::new();
            message.push(labels, &[Sample { value: 1.0, timestamp_ms: 7 }]);
            snappy::encode(&message.finish()).expect("a small message")
        };
        let whole = block(&[("__name__", "up"), ("r", "a")]);
        let head = format!("POST /w HTTP/1.1\r\nContent-Length: {}\r\n\r\n", whole.len());
        let bytes = [head.as_bytes(), &whole].concat();
        let plain = WriteRequest::new(bytes, head.len(), Protocol::V1);
        let read = |it: &WriteRequest| {
            let mut decoder = Decoder::default();
            snappy::encode(&it.message(&mut decoder, 1000).expect("it can be read"))
        };
        assert_eq!(read(&plain), Ok(whole));
        let labelled = plain.with_replica_labels(Arc::new(ReplicaLabels::new(&["r".to_owned()])));
        assert_eq!(read(&labelled), Ok(block(&[("__name__", "up")])));
    }

    #[test]
    fn a_block_is_as_large_as_the_allocator_makes_it() {
        let cases = [(100, 112), (1000, 1024), (33_000, 40_960), (65_536, 65_536)];
        for (bytes, block) in cases.into_iter().chain([(70_000, 87_381), (100_000, 131_072)]) {
            assert_eq!(allocator_bytes(bytes), block, "{bytes}");
        }
        assert_eq!(allocator_bytes(40 << 20), 40 << 20);
    }

    #[test]
    fn a_request_in_zstd_is_written_in_snappy_as_its_sender_would() {
        let head = |encoding: &str, version: &str, bytes: usize| {
            format!(
                "POST /w HTTP/1.1\r\nContent-Type: application/x-protobuf\r\n\
                 Content-Encoding: {encoding}\r\n{version}\r\nContent-Length: {bytes}\r\n\r\n"
            )
        };
        let message = b"message ".repeat(2000);
        let frame = in_zstd(&message, &[]);
        let own = head("zstd", "X-VictoriaMetrics-Remote-Write-Version: 1", frame.len());
        let request = WriteRequest::new([own.as_bytes(), &frame].concat(), own.len(), Protocol::V1);
        assert_eq!(request.encoding(), Encoding::Zstd);
        let block = snappy::encode(&message).expect("a small message");
        let version = "X-Prometheus-Remote-Write-Version: 0.1.0";
        let expected = [head("snappy", version, block.len()).as_bytes(), &block].concat();
        let in_snappy = request.in_snappy(message.len()).expect("it can be read");
        assert_eq!(String::from_utf8_lossy(in_snappy.whole()), String::from_utf8_lossy(&expected));
        assert_eq!(in_snappy.encoding(), Encoding::Snappy);
        assert!(request.in_snappy(message.len() - 1).is_err());
    }
}
