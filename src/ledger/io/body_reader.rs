//! Reads the body of a request into samples, and writes a part of one. Each thread that does so has one reader.

use crate::wire::remote_write::encoding::Decoder;
use crate::wire::remote_write::error::BodyError;
use crate::wire::remote_write::samples::{Alias, Reading, SampleReader};
use crate::wire::remote_write::selection::{Selection, select};
use crate::wire::remote_write::series::SeriesHasher;
use crate::wire::remote_write::snappy::BlockEncoder;
use crate::wire::remote_write::write_request::WriteRequest;

/// The points of a request that go out.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Part {
    pub samples: Vec<u32>,
    pub exemplar_series: Vec<u32>,
    pub has_metadata: bool,
}

#[derive(Debug)]
pub struct BodyReader {
    pub decoder: Decoder,
    pub encoder: BlockEncoder,
    pub reader: SampleReader,
    /// `--max-decoded`.
    pub decoded_bytes_max: usize,
}

impl BodyReader {
    pub fn new(hasher: SeriesHasher, decoded_bytes_max: usize) -> BodyReader {
        let (decoder, encoder) = Default::default();
        BodyReader { decoder, encoder, reader: SampleReader::new(hasher), decoded_bytes_max }
    }

    pub fn read(
        &mut self,
        request: &WriteRequest,
        aliases: &[Alias],
    ) -> Result<Reading, BodyError> {
        let message = request.message(&mut self.decoder, self.decoded_bytes_max)?;
        self.reader.read(request.protocol(), &message, aliases, self.decoded_bytes_max)
    }

    /// Returns the request as it goes out. `None` stands for all of it.
    pub fn write(
        &mut self,
        request: &WriteRequest,
        part: Option<&Part>,
    ) -> Result<WriteRequest, BodyError> {
        if part.is_none() && request.replica_labels().is_none() {
            return Ok(request.clone());
        }
        let message = request.message(&mut self.decoder, self.decoded_bytes_max)?;
        write_decoded(request, &message, part, &mut self.encoder)
    }
}

/// Does the work of [`BodyReader::write`] for a request whose [message](WriteRequest::message) is at hand.
pub fn write_decoded(
    request: &WriteRequest,
    message: &[u8],
    part: Option<&Part>,
    encoder: &mut BlockEncoder,
) -> Result<WriteRequest, BodyError> {
    let block = match part {
        None if request.replica_labels().is_none() => return Ok(request.clone()),
        None => encoder.encode(message)?,
        Some(Part { samples, exemplar_series, has_metadata }) => {
            let selection = Selection { samples, exemplar_series, has_metadata: *has_metadata };
            encoder.encode(&select(request.protocol(), message, selection)?)?
        }
    };
    Ok(request.with_body(&block))
}
