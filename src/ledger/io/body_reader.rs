//! Reads the body of a request into samples, and writes a part of one. Each thread that does so has one reader.

use crate::wire::remote_write::edits::{self, Edit};
use crate::wire::remote_write::encoding::{Decoded, Decoder};
use crate::wire::remote_write::error::BodyError;
use crate::wire::remote_write::protocol::Protocol;
use crate::wire::remote_write::replica_labels::{ReplicaLabels, Tally};
use crate::wire::remote_write::samples::{Alias, LeftOut, Reading, SampleReader};
use crate::wire::remote_write::selection::{Selection, select};
use crate::wire::remote_write::series::SeriesHasher;
use crate::wire::remote_write::snappy::BlockEncoder;
use crate::wire::remote_write::write_request::WriteRequest;

/// Memory for an edited message that is kept between two requests: more than for 2000 samples.
const EDITED_BYTES_KEPT_MAX: usize = 4 << 20;

/// The points of a request that go out.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Part {
    pub samples: Vec<u32>,
    pub exemplar_series: Vec<u32>,
    pub has_metadata: bool,
}

/// The message of a request without its replica labels, so that its body is not decoded a second time.
#[derive(Debug)]
pub enum Message {
    /// The message lies in the decoder until the next request, and needs these edits.
    InDecoder(Decoded, Vec<Edit>),
    Whole(Vec<u8>),
}

/// A body that has been decoded.
#[derive(Debug)]
pub struct Opened {
    pub message: Message,
    /// `None`: the samples can't be read, or nobody has tried yet.
    pub reading: Option<Reading>,
}

#[derive(Debug)]
pub struct BodyReader {
    pub decoder: Decoder,
    pub encoder: BlockEncoder,
    reader: SampleReader,
    edited: Vec<u8>,
    /// `--max-decoded`.
    pub decoded_bytes_max: usize,
}

impl BodyReader {
    pub fn new(hasher: SeriesHasher, decoded_bytes_max: usize) -> BodyReader {
        let (decoder, encoder, edited) = Default::default();
        BodyReader {
            decoder,
            encoder,
            reader: SampleReader::new(hasher),
            edited,
            decoded_bytes_max,
        }
    }

    /// Runs `work` under the limit for new requests. Held ones may have come under a higher one, before a reload.
    pub fn limited<T>(&mut self, bytes_max: usize, work: impl FnOnce(&mut BodyReader) -> T) -> T {
        let for_held = std::mem::replace(&mut self.decoded_bytes_max, bytes_max);
        let result = work(self);
        self.decoded_bytes_max = for_held.max(bytes_max);
        result
    }

    /// Decodes and reads a body without its replica labels, and counts their values.
    pub fn open(
        &mut self,
        (protocol, body): (Protocol, &[u8]),
        labels: &ReplicaLabels,
        aliases: &[Alias],
    ) -> Result<(Opened, Vec<Tally>), BodyError> {
        let message = self.decoder.decode(body, self.decoded_bytes_max)?;
        let read = self.reader.read_without(
            labels,
            (protocol, message),
            aliases,
            None,
            self.decoded_bytes_max,
        );
        match read {
            Ok((reading, LeftOut { tallies, edits: Some(edits) })) => {
                let message = Message::InDecoder(self.decoder.last(), edits);
                Ok((Opened { message, reading: Some(reading) }, tallies))
            }
            Err(error) if labels.is_empty() => Err(error),
            // The labels are taken out of a request with faulty samples too.
            Ok(_) | Err(_) => {
                let (stripped, reading) =
                    (labels.strip(protocol, message)?, read.ok().map(|it| it.0));
                Ok((
                    Opened { message: Message::Whole(stripped.message), reading },
                    stripped.tallies,
                ))
            }
        }
    }

    /// Reads a request. `opened` is the result of [`BodyReader::open`] without aliases, if there is one.
    pub fn read(
        &mut self,
        request: &WriteRequest,
        opened: Option<Opened>,
        aliases: &[Alias],
    ) -> Result<Opened, BodyError> {
        let (protocol, limit, none) =
            (request.protocol(), self.decoded_bytes_max, ReplicaLabels::default());
        let labels = request.replica_labels().unwrap_or(&none);
        let message = match opened {
            Some(opened @ Opened { reading: Some(_), .. }) if aliases.is_empty() => {
                return Ok(opened);
            }
            opened => opened.map(|it| it.message),
        };
        let read = match &message {
            Some(Message::Whole(whole)) => Some(self.reader.read(protocol, whole, aliases, limit)),
            Some(Message::InDecoder(decoded, _)) => (self.decoder.again(*decoded)).map(|it| {
                Ok(self.reader.read_without(labels, (protocol, it), aliases, None, limit)?.0)
            }),
            None => None,
        };
        match message.zip(read) {
            Some((message, read)) => Ok(Opened { message, reading: read.ok() }),
            None => Ok(self.open((protocol, request.body()), labels, aliases)?.0),
        }
    }

    /// Returns the request as it goes out. `None` for the part stands for all of it.
    pub fn write(
        &mut self,
        request: &WriteRequest,
        message: Option<&Message>,
        part: Option<&Part>,
    ) -> Result<WriteRequest, BodyError> {
        if part.is_none() && request.replica_labels().is_none() {
            return Ok(request.clone());
        }
        let is_there = |message: &&Message| match message {
            Message::InDecoder(decoded, _) => self.decoder.again(*decoded).is_some(),
            Message::Whole(_) => true,
        };
        let opened;
        let message = match message.filter(is_there) {
            Some(message) => message,
            None if request.replica_labels().is_none() => {
                self.decoder.decode(request.body(), self.decoded_bytes_max)?;
                opened = Message::InDecoder(self.decoder.last(), Vec::new());
                &opened
            }
            None => {
                opened = self.read(request, None, &[])?.message;
                &opened
            }
        };
        let message = match message {
            Message::Whole(message) => message,
            Message::InDecoder(decoded, edits) => {
                let message = self.decoder.again(*decoded).expect("it was there a moment ago");
                if !edits.is_empty() {
                    edits::apply(message, edits, &mut self.edited);
                }
                if edits.is_empty() { message } else { &self.edited }
            }
        };
        let block = match part {
            None => self.encoder.encode(message)?,
            Some(Part { samples, exemplar_series, has_metadata }) => {
                let selection = Selection { samples, exemplar_series, has_metadata: *has_metadata };
                self.encoder.encode(&select(request.protocol(), message, selection)?)?
            }
        };
        if self.edited.capacity() > EDITED_BYTES_KEPT_MAX {
            self.edited = Vec::new();
        }
        Ok(request.with_body(&block))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::remote_write::snappy;

    #[test]
    fn a_lower_limit_for_new_requests_leaves_held_ones_readable() {
        let (mut reader, body) =
            (BodyReader::new(SeriesHasher::new(1), 1000), snappy::encode(&[0; 500]));
        let body = body.expect("it is small");
        let is_taken = |it: &mut BodyReader| it.decoder.decode(&body, it.decoded_bytes_max).is_ok();
        assert!(!reader.limited(100, is_taken) && is_taken(&mut reader));
    }
}
