//! An HTTP client with one connection, which it opens when it needs one.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONNECTION, HOST};
use http::{Request, Response};
use monoio::io::sink::SinkExt;
use monoio::io::stream::Stream as _;
use monoio::io::{AsyncReadRent, AsyncWriteRent};
use monoio::net::TcpStream;
use monoio_http::common::body::{BodyExt, HttpBody};
use monoio_http::h1::codec::decoder::{FillPayload, ResponseDecoder};
use monoio_http::h1::codec::encoder::GenericEncoder;
use monoio_rustls::{ClientTlsStream, TlsConnector};

use crate::fault::{During, Fault};

/// Prometheus' `remote_timeout`.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

pub struct Link {
    address: SocketAddr,
    tls: Option<TlsConnector>,
    stream: Option<Stream>,
}

enum Stream {
    Plain(TcpStream),
    Tls(Box<ClientTlsStream<TcpStream>>),
}

impl Link {
    pub fn new(address: SocketAddr, tls: Option<TlsConnector>) -> Link {
        Link { address, tls, stream: None }
    }

    /// Returns the body of a page. Any status but 2xx is a fault.
    pub async fn get(&mut self, path: &str, headers: &[(&str, &str)]) -> Result<Bytes, Fault> {
        let add = |head: http::request::Builder, &(name, value)| head.header(name, value);
        let request = headers.iter().fold(Request::get(path), add).body(Bytes::new());
        match self.send(request.during(path)?).await? {
            answer if answer.status().is_success() => Ok(answer.into_body()),
            answer => Err(Fault(format!("{path} answers {}", answer.status()))),
        }
    }

    /// Sends a request and reads its whole answer. A fault closes the connection.
    pub async fn send(&mut self, mut request: Request<Bytes>) -> Result<Response<Bytes>, Fault> {
        request.headers_mut().insert(HOST, self.address.to_string().parse().during("Host")?);
        let mut stream = match self.stream.take() {
            Some(stream) => stream,
            None => self.connect().await?,
        };
        let answer = monoio::time::timeout(ANSWER_TIMEOUT, async {
            match &mut stream {
                Stream::Plain(stream) => exchange(stream, request).await,
                Stream::Tls(stream) => exchange(&mut **stream, request).await,
            }
        });
        let answer = answer.await.during("the answer")??;
        let connection = answer.headers().get(CONNECTION);
        let closes = connection.is_some_and(|it| it.as_bytes().eq_ignore_ascii_case(b"close"));
        self.stream = (!closes).then_some(stream);
        Ok(answer)
    }

    async fn connect(&self) -> Result<Stream, Fault> {
        let stream = TcpStream::connect_addr(self.address).await.during(self.address)?;
        stream.set_nodelay(true)?;
        let Some(tls) = &self.tls else { return Ok(Stream::Plain(stream)) };
        let stream = tls.connect(self.address.ip().into(), stream).await.during("the handshake")?;
        Ok(Stream::Tls(Box::new(stream)))
    }
}

/// The codecs last for one exchange, so that the thousands of idle connections of a fleet keep no buffers.
async fn exchange(
    stream: &mut (impl AsyncReadRent + AsyncWriteRent),
    request: Request<Bytes>,
) -> Result<Response<Bytes>, Fault> {
    let request = request.map(|body| HttpBody::Ready((!body.is_empty()).then_some(body)));
    GenericEncoder::new(&mut *stream).send_and_flush(request).await.during("the request")?;
    let mut decoder = ResponseDecoder::new(stream);
    let answer = decoder.next().await.ok_or_else(|| Fault("the peer has closed".into()))?;
    let (head, body) = answer.during("the answer")?.into_parts();
    decoder.fill_payload().await.during("the answer")?;
    Ok(Response::from_parts(head, body.bytes().await.during("the answer")?))
}
