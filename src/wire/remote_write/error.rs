//! Errors of reading the body of a remote write request. All are the sender's fault.

use std::fmt;

use super::protobuf::ProtobufError;
use super::snappy::SnappyError;
use super::zstd::ZstdError;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BodyError {
    /// The block cannot be decoded, or would be too long.
    Snappy(SnappyError),
    /// The frame cannot be decoded, or would be too long.
    Zstd(ZstdError),
    Protobuf(ProtobufError),
    /// The table of symbols would take more memory than a decoded body may.
    TooManySymbols,
    /// A series refers to a missing symbol.
    NoSuchSymbol,
    /// A series has a label name without a value.
    OddReferences,
    /// A series has more labels than any real one.
    TooManyLabels,
    /// The labels, written out as in version 1, would take more memory than a decoded body may.
    /// Without this bound, a few kilobytes that refer to one long symbol again and again would
    /// occupy a core for hours.
    LabelsTooLong,
    /// The list of samples would take several times the memory that a decoded body may.
    TooManySamples,
    /// The request has series of implausibly many replicas.
    TooManyReplicas,
}

impl fmt::Display for BodyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BodyError::Snappy(error) => error.fmt(f),
            BodyError::Zstd(error) => error.fmt(f),
            BodyError::Protobuf(error) => error.fmt(f),
            BodyError::TooManySymbols => f.write_str("there are too many symbols"),
            BodyError::NoSuchSymbol => f.write_str("a label refers to a symbol that is not there"),
            BodyError::OddReferences => f.write_str("a label has a name but no value"),
            BodyError::TooManySamples => f.write_str("there are too many samples"),
            BodyError::TooManyLabels => f.write_str("a series has too many labels"),
            BodyError::TooManyReplicas => f.write_str("it has series of too many replicas"),
            BodyError::LabelsTooLong => f.write_str("the labels written out are too long"),
        }
    }
}

impl std::error::Error for BodyError {}

impl From<SnappyError> for BodyError {
    fn from(error: SnappyError) -> BodyError {
        BodyError::Snappy(error)
    }
}

impl From<ZstdError> for BodyError {
    fn from(error: ZstdError) -> BodyError {
        BodyError::Zstd(error)
    }
}

impl From<ProtobufError> for BodyError {
    fn from(error: ProtobufError) -> BodyError {
        BodyError::Protobuf(error)
    }
}
