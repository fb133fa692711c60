//! A server that stores nothing, to measure the client's own ceiling.

use crate::data::{key, value_of};
use crate::grpc::{GRPC, Messages, STATUS, Unvectored, WINDOW_BYTES, frame};
use crate::pb;
use anyhow::{Context as _, Result};
use bytes::Bytes;
use h2::RecvStream;
use h2::server::SendResponse;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Request, Response};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::broadcast;

/// More than the writers of a watch load.
const EVENTS_MAX: usize = 1_024;

struct Responder {
    value_len: usize,
    /// The response to a list of all keys.
    list: Bytes,
    revision: AtomicI64,
    events: broadcast::Sender<pb::Event>,
}

/// Starts the responder on a thread of its own, and returns its endpoint.
pub fn start(numbers: Range<u64>, value_len: usize) -> Result<String> {
    let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
    listener.set_nonblocking(true)?;
    let endpoint = format!("http://{}", listener.local_addr()?);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .build()?;
    let stored = |key: Bytes| pb::KeyValue {
        value: value_of(&key, value_len),
        key,
        mod_revision: 1,
    };
    let kvs = numbers.map(key).map(stored).collect();
    let responder = Arc::new(Responder {
        value_len,
        list: frame(&pb::KeyResponse { kvs })?,
        revision: 1.into(),
        events: broadcast::Sender::new(EVENTS_MAX),
    });
    // The client reports every failure.
    std::thread::spawn(move || runtime.block_on(responder.accept(listener)));
    Ok(endpoint)
}

impl Responder {
    async fn accept(self: Arc<Self>, listener: std::net::TcpListener) -> Result<()> {
        let listener = TcpListener::from_std(listener)?;
        loop {
            tokio::spawn(Arc::clone(&self).serve(listener.accept().await?.0));
        }
    }

    async fn serve(self: Arc<Self>, socket: TcpStream) -> Result<()> {
        socket.set_nodelay(true)?;
        let mut connection = h2::server::Builder::new()
            .initial_connection_window_size(WINDOW_BYTES)
            .handshake(Unvectored(socket))
            .await?;
        while let Some((request, reply)) = connection.accept().await.transpose()? {
            tokio::spawn(Arc::clone(&self).respond(request, reply));
        }
        Ok(())
    }

    async fn respond(
        self: Arc<Self>,
        request: Request<RecvStream>,
        mut reply: SendResponse<Bytes>,
    ) -> Result<()> {
        let (head, body) = request.into_parts();
        let mut requests = Messages::new(body);
        // Every request has at most two fields, and both have a length.
        let pb::KeyRequest { key, value } = requests.next().await?.context("no request")?;
        let mut stream = reply.send_response(
            Response::builder().header(CONTENT_TYPE, GRPC).body(())?,
            false,
        )?;
        let mut kv = pb::KeyValue {
            key,
            value,
            mod_revision: 0,
        };
        let response = match head.uri.path() {
            pb::RANGE if !kv.value.is_empty() => Ok(self.list.clone()),
            pb::RANGE => {
                kv.value = value_of(&kv.key, self.value_len);
                frame(&pb::KeyResponse { kvs: vec![kv] })
            }
            pb::TXN => frame(&pb::TxnResponse {
                succeeded: true,
                ..Default::default()
            }),
            pb::WATCH => {
                let (mut puts, mut events) = (self.events.subscribe(), Vec::new());
                loop {
                    stream.send_data(
                        frame(&pb::WatchResponse {
                            events,
                            canceled: false,
                        })?,
                        false,
                    )?;
                    events = vec![puts.recv().await?];
                    events.extend(std::iter::from_fn(|| puts.try_recv().ok()));
                }
            }
            _ => {
                kv.mod_revision = self.revision.fetch_add(1, Ordering::Relaxed);
                // There may be no watcher.
                self.events.send(pb::Event { kv }).ok();
                frame(&())
            }
        };
        stream.send_data(response?, false)?;
        Ok(stream.send_trailers(HeaderMap::from_iter([(
            STATUS,
            HeaderValue::from_static("0"),
        )]))?)
    }
}
