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
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// A message follows a compression flag and its length.
const PREFIX_LEN: usize = 5;
pub const WINDOW_BYTES: u32 = 4 << 20;
pub const GRPC: HeaderValue = HeaderValue::from_static("application/grpc");
pub const STATUS: HeaderName = HeaderName::from_static("grpc-status");

/// Clones share one connection.
#[derive(Clone)]
pub struct Client {
    connection: SendRequest<Bytes>,
    endpoint: Uri,
}

impl Client {
    pub async fn connect(endpoint: &str) -> Result<Self> {
        let address = endpoint.strip_prefix("http://");
        let address = address.context("the endpoint must start with http://")?;
        let socket = TcpStream::connect(address).await?;
        let (connection, driver) = h2::client::Builder::new()
            .initial_connection_window_size(WINDOW_BYTES)
            .handshake(Unvectored::new(socket)?)
            .await?;
        // Its failure reaches every call.
        tokio::spawn(driver);
        let endpoint = endpoint.parse()?;
        Ok(Self {
            connection,
            endpoint,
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
        let request = Request::post(uri)
            .header(CONTENT_TYPE, GRPC)
            .header(TE, HeaderValue::from_static("trailers"))
            .body(())?;
        std::future::poll_fn(|cx| self.connection.poll_ready(cx)).await?;
        let (response, mut stream) = self.connection.send_request(request, false)?;
        stream.send_data(frame(message)?, is_last)?;
        Ok((stream, response.await?))
    }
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
pub struct Unvectored(TcpStream);

impl Unvectored {
    pub fn new(socket: TcpStream) -> io::Result<Self> {
        socket.set_nodelay(true)?;
        Ok(Self(socket))
    }
}

impl AsyncRead for Unvectored {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Unvectored {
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
