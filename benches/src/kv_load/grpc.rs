//! A small gRPC client for etcd's `Put` and `Range`, written directly on HTTP/2 so that it leaves the CPU to the servers.
//! It also has a responder that does no work, to measure the client itself.

use anyhow::{Context as _, Result, ensure};
use bytes::{BufMut, Bytes};
use h2::RecvStream;
use h2::client::SendRequest;
use http::header::{CONTENT_TYPE, TE};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, Uri};
use prost::Message;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};

/// A message follows a compression flag and its length.
const PREFIX_LEN: usize = 5;
const WINDOW_BYTES: u32 = 4 << 20;
const GRPC: HeaderValue = HeaderValue::from_static("application/grpc");
const STATUS: HeaderName = HeaderName::from_static("grpc-status");

/// `PutRequest`. Without a value it is also a `RangeRequest`.
#[derive(Message)]
struct KeyRequest {
    #[prost(bytes, tag = "1")]
    key: Vec<u8>,
    #[prost(bytes, tag = "2")]
    value: Vec<u8>,
}

/// `PutResponse` and `RangeResponse`, without the fields that are not checked.
#[derive(Message)]
struct KeyResponse {
    #[prost(message, repeated, tag = "2")]
    kvs: Vec<KeyValue>,
}

#[derive(Message)]
struct KeyValue {
    #[prost(bytes, tag = "5")]
    value: Vec<u8>,
}

/// Clones share one connection.
#[derive(Clone)]
pub struct Client {
    connection: SendRequest<Bytes>,
    put: Uri,
    range: Uri,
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
        Ok(Self {
            connection,
            put: format!("{endpoint}/etcdserverpb.KV/Put").parse()?,
            range: format!("{endpoint}/etcdserverpb.KV/Range").parse()?,
        })
    }

    pub async fn put(&mut self, key: Vec<u8>, value: Vec<u8>) -> Result<()> {
        let request = KeyRequest { key, value };
        self.call(self.put.clone(), request).await.map(drop)
    }

    pub async fn get(&mut self, key: Vec<u8>) -> Result<Option<Vec<u8>>> {
        let value = Vec::new();
        let request = KeyRequest { key, value };
        let mut response = self.call(self.range.clone(), request).await?;
        Ok(response.kvs.pop().map(|kv| kv.value))
    }

    async fn call(&mut self, method: Uri, message: KeyRequest) -> Result<KeyResponse> {
        let request = Request::post(method)
            .header(CONTENT_TYPE, GRPC)
            .header(TE, HeaderValue::from_static("trailers"))
            .body(())?;
        std::future::poll_fn(|cx| self.connection.poll_ready(cx)).await?;
        let (response, mut stream) = self.connection.send_request(request, false)?;
        stream.send_data(frame(&message)?, true)?;
        let (head, mut body) = response.await?.into_parts();
        let bytes = read_to_end(&mut body).await?;
        // A call that fails at once has its status in the headers.
        let end = body.trailers().await?.unwrap_or(head.headers);
        let is_ok = end.get(STATUS).is_some_and(|status| status == "0");
        ensure!(is_ok, "the call failed: {end:?}");
        let message = bytes.get(PREFIX_LEN..).context("the response is empty")?;
        Ok(KeyResponse::decode(message)?)
    }
}

fn frame(message: &impl Message) -> Result<Bytes> {
    let len = message.encoded_len();
    let mut bytes = Vec::with_capacity(PREFIX_LEN + len);
    bytes.put_u8(0);
    bytes.put_u32(u32::try_from(len)?);
    message.encode(&mut bytes)?;
    Ok(bytes.into())
}

async fn read_to_end(body: &mut RecvStream) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    while let Some(chunk) = body.data().await.transpose()? {
        body.flow_control().release_capacity(chunk.len())?;
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes)
}

/// Answers every call with an empty message, until a connection cannot be accepted.
pub async fn respond(listener: std::net::TcpListener) -> Result<()> {
    listener.set_nonblocking(true)?;
    let listener = TcpListener::from_std(listener)?;
    loop {
        let (socket, _) = listener.accept().await?;
        // The client reports a failure.
        tokio::spawn(respond_on(socket));
    }
}

async fn respond_on(socket: TcpStream) -> Result<()> {
    let mut connection = h2::server::Builder::new()
        .initial_connection_window_size(WINDOW_BYTES)
        .handshake::<_, Bytes>(Unvectored::new(socket)?)
        .await?;
    while let Some((request, mut reply)) = connection.accept().await.transpose()? {
        tokio::spawn(async move {
            read_to_end(&mut request.into_body()).await?;
            let head = Response::builder().header(CONTENT_TYPE, GRPC).body(())?;
            let mut stream = reply.send_response(head, false)?;
            stream.send_data(frame(&KeyResponse::default())?, false)?;
            let trailers = [(STATUS, HeaderValue::from_static("0"))];
            anyhow::Ok(stream.send_trailers(HeaderMap::from_iter(trailers))?)
        });
    }
    Ok(())
}

/// A socket without vectored writes. With them, h2 makes a system call for each message of 256 bytes or more. Without
/// them it gathers messages of up to 1 KiB in its buffer.
struct Unvectored(TcpStream);

impl Unvectored {
    fn new(socket: TcpStream) -> io::Result<Self> {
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
