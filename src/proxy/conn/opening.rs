//! Connection setup: a trusted proxy's PROXY header, then the TLS handshake.

use crate::base::limits::HEAD_DEADLINE;
use crate::proxy::conn::{NextStep, RequestError, SourceConn};
use crate::runtime::deadlines::{BusyOrIdleWait, Elapsed};
use crate::runtime::metrics::Counter;
use crate::tls::fault::TlsFault;
use crate::tls::session::TlsSession;
use crate::wire::http::reply::Refusal;
use crate::wire::proxy_protocol::{self, ProxyHeader};

impl SourceConn {
    /// Consumes the PROXY protocol header, if there is one. Only trusted proxies may send it: from
    /// any other peer it is parsed as an HTTP request, and refused.
    pub(super) async fn read_proxy_header(&mut self) -> NextStep {
        if !self.core.config().identity_config.trusts(self.resolver.sender().peer().ip()) {
            return NextStep::Continue;
        }
        match self.read_trusted_header().await {
            Ok(()) => NextStep::Continue,
            Err(error) => self.refuse_unread(error, None).await,
        }
    }

    /// Reads a trusted proxy's PROXY protocol header, if any, and records the client that it names.
    async fn read_trusted_header(&mut self) -> Result<(), RequestError> {
        self.buffer.rewind(self.next_buffer_size());
        let due = self.core.now().after(HEAD_DEADLINE);
        loop {
            match proxy_protocol::parse(self.buffer.bytes()) {
                Ok(Some(ProxyHeader::Absent)) => return Ok(()),
                Ok(Some(ProxyHeader::Present { client, bytes })) => {
                    self.buffer.consume(bytes);
                    self.resolver.on_proxy_header(client);
                    return Ok(());
                }
                Ok(None) => {}
                Err(error) => {
                    self.core.handle.counters.add(Counter::ProxyHeadersMalformed, 1);
                    return Err(Refusal::ProxyHeader(error).into());
                }
            }
            let wait = match self.buffer.bytes() {
                [] if self.core.draining.get() => return Err(RequestError::Gone),
                [] => BusyOrIdleWait::Idle,
                _ => BusyOrIdleWait::Busy,
            };
            self.read_more_of_head(due, wait).await?;
        }
    }

    /// Performs the TLS handshake, if this listener has TLS.
    pub(super) async fn start_tls(&mut self) -> Result<(), RequestError> {
        let Some(authenticator) = &mut self.authenticator else { return Ok(()) };
        let Some(tls) = &authenticator.rules().tls else { return Ok(()) };
        let session = TlsSession::accept(&tls.config).map_err(|_| RequestError::Gone)?;
        self.stream.start_tls(session, self.buffer.bytes());
        self.buffer.replace(b"");
        let due = self.core.now().after(HEAD_DEADLINE);
        // Boxed: this future is rarely needed, and would enlarge every connection's task.
        let handshake = Box::pin(self.stream.handshake());
        let fault = match self.slot.within(due, BusyOrIdleWait::Idle, handshake).await {
            Ok(Ok(())) => {
                authenticator.on_handshake(&self.stream);
                self.resolver.on_login(authenticator.login());
                return Ok(());
            }
            Ok(Err(fault)) => Some(fault),
            Err(Elapsed) => None,
        };
        // Probes that send nothing, and connections ended by a shutdown, are not failed handshakes.
        if !self.stream.has_received() || self.core.draining.get() {
            return Err(RequestError::Gone);
        }
        self.core.handle.counters.add(Counter::HandshakesFailed, 1);
        let client = format!("a client at {}", self.resolver.sender().peer());
        self.core.log_tls_fault(fault.unwrap_or(TlsFault::Slow), &client);
        // Closing with unread bytes, perhaps a whole request, would reset the connection, and the
        // TLS alert would be lost.
        self.stream.drop_tls();
        self.linger().await;
        Err(RequestError::Gone)
    }
}
