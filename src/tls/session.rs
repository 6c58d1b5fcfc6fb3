//! One TLS connection without its socket: received bytes go in, bytes to write come out.
//!
//! The session records how it ended. EOF is a clean end only after a close_notify: an attacker can
//! cut a connection, and a truncated response would otherwise look complete.

use std::io::{BufRead as _, Write as _};
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, Connection, ServerConfig, ServerConnection};

use crate::tls::fault::TlsFault;

/// Data that is encrypted at a time: four records, and one write.
pub const SEAL_CHUNK_BYTES: usize = 64 * 1024;
/// Largest overhead of a record: head, type, authentication tag, and a nonce in TLS 1.2.
const RECORD_EXTRA_BYTES: usize = 64;
/// Type, version and length at the start of every record.
const RECORD_HEAD_BYTES: usize = 5;
/// Most data in one record.
const RECORD_BYTES: usize = 16 * 1024;
/// The connection is dropped after this many consecutive bytes without application data. Only a few
/// tickets and key updates are legitimate, and no record exceeds a quarter of this.
const BYTES_WITHOUT_DATA_MAX: usize = 64 * 1024;

/// One end of a TLS connection.
#[derive(Debug)]
pub struct TlsSession {
    tls: Connection,
    /// `Some` once the session has ended: `Ok` after a close_notify, else the error.
    end: Option<Result<(), TlsFault>>,
    /// Bytes received since the last application data.
    bytes_without_data: usize,
    position: RecordPosition,
}

/// Position of the last received byte within its record.
#[derive(Debug, Default)]
struct RecordPosition {
    head: [u8; RECORD_HEAD_BYTES],
    head_bytes: usize,
    record_bytes_left: usize,
}

impl RecordPosition {
    fn advance(&mut self, mut bytes: &[u8]) {
        while let Some((first, behind)) = bytes.split_first() {
            if self.record_bytes_left > 0 {
                let passed = self.record_bytes_left.min(bytes.len());
                self.record_bytes_left -= passed;
                bytes = &bytes[passed..];
                continue;
            }
            self.head[self.head_bytes] = *first;
            self.head_bytes += 1;
            bytes = behind;
            if self.head_bytes == RECORD_HEAD_BYTES {
                let [_, _, _, high, low] = self.head;
                self.record_bytes_left = usize::from(u16::from_be_bytes([high, low]));
                self.head_bytes = 0;
            }
        }
    }

    fn is_between_records(&self) -> bool {
        self.head_bytes == 0 && self.record_bytes_left == 0
    }
}

impl TlsSession {
    /// Starts a session to the server `name`. [`TlsSession::write_pending`] has its first bytes.
    pub fn start(
        config: &Arc<ClientConfig>,
        name: &ServerName<'static>,
    ) -> Result<TlsSession, TlsFault> {
        let tls = ClientConnection::new(config.clone(), name.clone())
            .map_err(|error| TlsFault::of(&error, true))?;
        Ok(TlsSession::of(tls.into()))
    }

    /// Starts the session of a client that has connected to us. The client speaks first.
    pub fn accept(config: &Arc<ServerConfig>) -> Result<TlsSession, TlsFault> {
        let tls =
            ServerConnection::new(config.clone()).map_err(|error| TlsFault::of(&error, true))?;
        Ok(TlsSession::of(tls.into()))
    }

    fn of(mut tls: Connection) -> TlsSession {
        // No limit is needed: encrypted bytes are taken out at once, so the caller's chunk size
        // bounds the buffer.
        tls.set_buffer_limit(None);
        TlsSession { tls, end: None, bytes_without_data: 0, position: RecordPosition::default() }
    }

    /// Certificate chain of the other end, known after the handshake.
    pub fn peer_certificates(&self) -> &[CertificateDer<'static>] {
        self.tls.peer_certificates().unwrap_or_default()
    }

    /// Announces the end of our data. The next pending bytes complete it.
    pub fn send_close_notify(&mut self) {
        self.tls.send_close_notify();
    }

    pub fn is_handshaking(&self) -> bool {
        self.tls.is_handshaking()
    }

    /// Returns whether no record is partly received. The content of a record is unknown until it is
    /// complete.
    pub fn is_between_records(&self) -> bool {
        self.position.is_between_records()
    }

    /// The end of the session, if it has ended: announced by the other end, or by a fault.
    pub fn end(&self) -> Option<Result<(), TlsFault>> {
        self.end
    }

    /// Appends bytes that carry no data: parts of the handshake, or an alert.
    pub fn write_pending(&mut self, sealed: &mut Vec<u8>) {
        while self.tls.wants_write() {
            let written = self.tls.write_tls(sealed);
            written.expect("a vector takes everything");
        }
    }

    /// Appends `plain` as records, behind pending bytes. The handshake must be over. A session that
    /// can't encrypt any more has ended.
    pub fn seal(&mut self, plain: &[u8], sealed: &mut Vec<u8>) {
        assert!(!self.tls.is_handshaking(), "data is sealed behind the handshake");
        assert!(plain.len() <= SEAL_CHUNK_BYTES, "requests are sealed in pieces");
        sealed.reserve(sealed_bytes_max(plain.len()));
        let before = sealed.len();
        let taken = self.tls.writer().write(plain);
        self.write_pending(sealed);
        // A TLS 1.2 key has a limit of use. Past it, rustls claims to have taken all data, and
        // writes only an alert.
        let is_sealed = sealed.len() - before >= plain.len();
        if !is_sealed || !matches!(taken, Ok(bytes) if bytes == plain.len()) {
            self.end.get_or_insert(Err(TlsFault::Broken));
        }
    }

    /// Decrypts received bytes, and appends their data to `plain`. Returns the number of data
    /// bytes: at most as many as were received, and one record that began earlier.
    pub fn open(&mut self, sealed: &[u8], plain: &mut Vec<u8>) -> usize {
        let before = plain.len();
        self.open_up_to(sealed, plain, usize::MAX);
        plain.len() - before
    }

    /// Decrypts received bytes until `plain` has `to` bytes, and returns how many were consumed. To
    /// get the remaining data, call again with the rest of `sealed`, which may be empty.
    pub fn open_up_to(&mut self, sealed: &[u8], plain: &mut Vec<u8>, to: usize) -> usize {
        let before = plain.len();
        let mut rest = sealed;
        self.take_plain(plain, to);
        while !rest.is_empty() && self.end.is_none() && plain.len() < to {
            self.take(&mut rest);
            // Collect the data even after an error, because the complete records before it are
            // valid.
            self.take_plain(plain, to);
        }
        let taken = sealed.len() - rest.len();
        self.position.advance(&sealed[..taken]);
        self.count_without_data(taken, plain.len() - before);
        taken
    }

    /// Takes received bytes until the handshake is over, and returns their number.
    pub fn handshake(&mut self, sealed: &[u8]) -> usize {
        let mut rest = sealed;
        while !rest.is_empty() && self.end.is_none() && self.tls.is_handshaking() {
            self.take(&mut rest);
        }
        let taken = sealed.len() - rest.len();
        self.position.advance(&sealed[..taken]);
        taken
    }

    /// Feeds some received bytes to rustls, advances `rest`, and notes if the session has ended.
    fn take(&mut self, rest: &mut &[u8]) {
        let is_handshake = self.tls.is_handshaking();
        let state = match self.tls.read_tls(rest) {
            Ok(_) => self.tls.process_new_packets(),
            // rustls refuses bytes only in a message that is longer than any real one.
            Err(_) => Err(rustls::Error::PeerSentOversizedRecord),
        };
        self.end = match state {
            Ok(state) => state.peer_has_closed().then_some(Ok(())),
            Err(error) => Some(Err(TlsFault::of(&error, is_handshake))),
        };
    }

    /// Records the end of the socket.
    pub fn on_end(&mut self) {
        let fault = if self.is_handshaking() { TlsFault::Closed } else { TlsFault::Truncated };
        self.end.get_or_insert(Err(fault));
    }

    /// Moves decrypted data from rustls to `plain`, until that is `to` bytes long.
    fn take_plain(&mut self, plain: &mut Vec<u8>, to: usize) {
        let mut reader = self.tls.reader();
        // `fill_buf` fails when it needs more input, and returns no bytes after a close_notify.
        while plain.len() < to
            && let Ok(piece @ [_, ..]) = reader.fill_buf()
        {
            let bytes = piece.len().min(to - plain.len());
            plain.extend_from_slice(&piece[..bytes]);
            reader.consume(bytes);
        }
    }

    /// Ends the session if the peer keeps sending records without application data.
    fn count_without_data(&mut self, sealed_bytes: usize, opened_bytes: usize) {
        if opened_bytes > 0 || self.is_handshaking() {
            self.bytes_without_data = 0;
            return;
        }
        self.bytes_without_data += sealed_bytes;
        if self.bytes_without_data > BYTES_WITHOUT_DATA_MAX {
            self.end.get_or_insert(Err(TlsFault::Broken));
        }
    }
}

/// Returns an upper bound on the size of `plain_bytes` once they are encrypted into TLS records.
pub fn sealed_bytes_max(plain_bytes: usize) -> usize {
    plain_bytes + (plain_bytes / RECORD_BYTES + 1) * RECORD_EXTRA_BYTES
}

#[cfg(test)]
#[path = "session_tests.rs"]
mod tests;
