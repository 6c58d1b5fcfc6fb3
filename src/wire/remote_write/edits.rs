//! Small changes to a decoded message: bytes that are cut, and lengths that are written anew.
//!
//! The reader records these edits as it passes replica labels. They are applied only if the request
//! is forwarded, which half of all requests never are.

use std::ops::Range;

use super::protobuf::put_varint;

/// Replaces some bytes of a message, which is shorter than 4 GiB.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Edit {
    from: u32,
    to: u32,
    /// The varint length that replaces the bytes, or [`CUT_ONLY`].
    length: u32,
}

/// Value of `Edit::length` for an edit that removes bytes and writes nothing in their place.
const CUT_ONLY: u32 = u32::MAX;

impl Edit {
    /// Returns an edit that removes these bytes.
    #[inline(always)]
    pub(super) fn cut(bytes: Range<usize>) -> Edit {
        Edit { from: bytes.start as u32, to: bytes.end as u32, length: CUT_ONLY }
    }

    /// Replaces the varint at `bytes` with a smaller `length`.
    #[inline(always)]
    pub(super) fn length(bytes: Range<usize>, length: usize) -> Edit {
        Edit { length: length as u32, ..Edit::cut(bytes) }
    }

    /// Returns the byte range of the message that this edit replaces.
    pub(super) fn place(&self) -> Range<usize> {
        self.from as usize..self.to as usize
    }

    #[inline(always)]
    pub(super) fn bytes_saved(&self) -> usize {
        let written = match self.length {
            CUT_ONLY => 0,
            length => (length | 1).ilog2() / 7 + 1,
        };
        (self.to - self.from - written) as usize
    }
}

/// Overwrites `edited` with the edited message. The edits must ascend and not overlap.
pub fn apply(message: &[u8], edits: &[Edit], edited: &mut Vec<u8>) {
    edited.clear();
    edited.reserve(message.len());
    each_piece(message, edits, |piece| edited.extend_from_slice(piece));
}

/// Passes the edited message to `put`, piece by piece.
#[inline(always)]
pub(super) fn each_piece(message: &[u8], edits: &[Edit], mut put: impl FnMut(&[u8])) {
    let (mut copied, mut varint) = (0, Vec::new());
    for Edit { from, to, length } in edits {
        put(&message[copied..*from as usize]);
        if *length != CUT_ONLY {
            varint.clear();
            put_varint(&mut varint, u64::from(*length));
            put(&varint);
        }
        copied = *to as usize;
    }
    put(&message[copied..]);
}
