//! A small gRPC client, written directly on HTTP/2 so that it leaves the CPU to the servers.

use anyhow::{Context as _, Result};
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use h2::client::SendRequest;
use h2::{RecvStream, SendStream};
use http::header::{CONTENT_TYPE, TE};
use http::uri::PathAndQuery;
use http::{HeaderName, HeaderValue, Request, Response, Uri};
use prost::Message;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

/// A message follows a compression flag and its length.
const PREFIX_LEN: usize = 5;
pub const WINDOW_BYTES: u32 = 4 << 20;
pub const GRPC: HeaderValue = HeaderValue::from_static("application/grpc");
pub const STATUS: HeaderName = HeaderName::from_static("grpc-status");
const TOKEN: HeaderName = HeaderName::from_static("token");

/// Clones share one connection.
#[derive(Clone)]
pub struct Client {
    connection: SendRequest<Bytes>,
    endpoint: Uri,
    token: Option<HeaderValue>,
}

impl Client {
    pub async fn connect(endpoint: &str) -> Result<Self> {
        let endpoint: Uri = endpoint.parse()?;
        let address = endpoint.authority().context("the endpoint has no host")?;
        let socket = TcpStream::connect(address.as_str()).await?;
        socket.set_nodelay(true)?;
        let connection = if endpoint.scheme_str() == Some("https") {
            let name = ServerName::try_from(address.host().to_owned())?;
            handshake(tls()?.connect(name, socket).await?).await?
        } else {
            handshake(socket).await?
        };
        let token = std::env::var("KV_LOAD_TOKEN").ok();
        Ok(Self {
            connection,
            endpoint,
            token: token.map(HeaderValue::try_from).transpose()?,
        })
    }

    /// `None` if the server answers with an error.
    pub async fn call<R: Message + Default>(
        &mut self,
        method: &'static str,
        request: &impl Message,
    ) -> Result<Option<R>> {
        let (_, response) = self.start(method, request, true).await?;
        let mut messages = Messages::new(response.into_body());
        let response = messages.next().await?;
        while messages.next::<()>().await?.is_some() {}
        let trailers = messages.body.trailers().await?.unwrap_or_default();
        Ok(response.filter(|_| trailers.get(STATUS).is_some_and(|status| status == "0")))
    }

    /// Opens a stream with its first request. It stays open while the caller keeps both ends.
    pub async fn stream(
        &mut self,
        method: &'static str,
        request: &impl Message,
    ) -> Result<(SendStream<Bytes>, Messages)> {
        let (requests, response) = self.start(method, request, false).await?;
        Ok((requests, Messages::new(response.into_body())))
    }

    async fn start(
        &mut self,
        method: &'static str,
        message: &impl Message,
        is_last: bool,
    ) -> Result<(SendStream<Bytes>, Response<RecvStream>)> {
        let mut uri = self.endpoint.clone().into_parts();
        uri.path_and_query = Some(PathAndQuery::from_static(method));
        let mut request = Request::post(uri)
            .header(CONTENT_TYPE, GRPC)
            .header(TE, HeaderValue::from_static("trailers"))
            .body(())?;
        if let Some(token) = &self.token {
            request.headers_mut().insert(TOKEN, token.clone());
        }
        std::future::poll_fn(|cx| self.connection.poll_ready(cx)).await?;
        let (response, mut stream) = self.connection.send_request(request, false)?;
        stream.send_data(frame(message)?, is_last)?;
        Ok((stream, response.await?))
    }
}

fn tls() -> Result<TlsConnector> {
    let path = std::env::var("KV_LOAD_CA").context("an https:// endpoint needs KV_LOAD_CA")?;
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_file_iter(path)? {
        roots.add(certificate?)?;
    }
    let mut config = ClientConfig::builder_with_provider(synod_tls::provider().into())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![b"h2".into()];
    Ok(Arc::new(config).into())
}

async fn handshake(
    socket: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
) -> Result<SendRequest<Bytes>> {
    let (connection, driver) = h2::client::Builder::new()
        .initial_connection_window_size(WINDOW_BYTES)
        .initial_window_size(WINDOW_BYTES)
        .handshake(Unvectored(socket))
        .await?;
    // Its failure reaches every call.
    tokio::spawn(driver);
    Ok(connection)
}

pub fn frame(message: &impl Message) -> Result<Bytes> {
    let len = message.encoded_len();
    let mut bytes = Vec::with_capacity(PREFIX_LEN + len);
    bytes.put_u8(0);
    bytes.put_u32(u32::try_from(len)?);
    message.encode(&mut bytes)?;
    Ok(bytes.into())
}

/// The messages of a request or a response.
pub struct Messages {
    body: RecvStream,
    buffer: BytesMut,
}

impl Messages {
    pub fn new(body: RecvStream) -> Self {
        let buffer = BytesMut::new();
        Self { body, buffer }
    }

    pub async fn next<M: Message + Default>(&mut self) -> Result<Option<M>> {
        loop {
            if let Some([_, len @ ..]) = self.buffer.first_chunk::<PREFIX_LEN>() {
                let len = u32::from_be_bytes(*len) as usize;
                if self.buffer.len() >= PREFIX_LEN + len {
                    self.buffer.advance(PREFIX_LEN);
                    return Ok(Some(M::decode(self.buffer.split_to(len).freeze())?));
                }
            }
            let Some(chunk) = self.body.data().await.transpose()? else {
                return Ok(None);
            };
            self.body.flow_control().release_capacity(chunk.len())?;
            self.buffer.extend_from_slice(&chunk);
        }
    }
}

/// A socket without vectored writes. With them, h2 makes a system call for each message of 256 bytes or more. Without
/// them it gathers messages of up to 1 KiB in its buffer.
pub struct Unvectored<S>(pub S);

impl<S: AsyncRead + Unpin> AsyncRead for Unvectored<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Unvectored<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
