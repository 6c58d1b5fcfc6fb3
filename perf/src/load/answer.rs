//! The answer to a push, in the clear or over TLS.

/// The parts of an answer that matter here.
#[derive(Debug, PartialEq, Eq)]
pub struct Answer {
    pub status: u16,
    /// The peer closes the connection after this answer.
    pub is_last: bool,
}
