//! Posts JSON to another development chain. Each request has its own connection, because the load is small.

use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Bytes;
use hyper::header::{CONTENT_TYPE, HOST};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

/// Maximum size of a response, in bytes.
const RESPONSE_LEN_MAX: usize = 16 << 20;
/// Leaves time for one lost SYN, which Linux repeats after a second.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Returns the body of the response. Any status but 200 is an error.
pub(crate) async fn post(address: SocketAddr, path: &str, body: Bytes) -> io::Result<Bytes> {
    let stream = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await??;
    stream.set_nodelay(true)?;
    let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream));
    let (mut sender, connection) = handshake.await.map_err(io::Error::other)?;
    // Dropping the set closes the connection, also when the caller times out.
    let mut tasks = JoinSet::new();
    tasks.spawn(connection);
    let request = Request::post(path)
        .header(HOST, address.to_string())
        .header(CONTENT_TYPE, "application/json")
        .body(Full::new(body))
        .map_err(io::Error::other)?;
    let response = sender
        .send_request(request)
        .await
        .map_err(io::Error::other)?;
    if response.status() != StatusCode::OK {
        let status = response.status();
        return Err(io::Error::other(format!(
            "expected status 200, found {status}"
        )));
    }
    let body = Limited::new(response.into_body(), RESPONSE_LEN_MAX).collect();
    Ok(body.await.map_err(io::Error::other)?.to_bytes())
}
