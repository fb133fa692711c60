//! Turns the response of `POST /backup` into the stream for `etcdctl snapshot save`.

use crate::backup::{Slot, copy_with_trailer};
use crate::http::node::NodeBackend;
use crate::http::routes::backup::{Freshness, IDLE_MAX, begin, download};
use axum::body::{BodyDataStream, Bytes};
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryFutureExt as _};
use std::io::{self, BufWriter, Read, Write};
use std::sync::Arc;
use std::time::Duration;
use synod_api::problem::Problem;
use synod_log::runtime;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

const MESSAGE_LEN: usize = 128 << 10;
/// `etcdctl` does not ask again, so its call waits for the slot.
const TURN_TIMEOUT: Duration = Duration::from_secs(6 * 3_600);

pub(super) fn backup(
    node: Arc<NodeBackend>,
    slot: Slot,
) -> BoxStream<'static, Result<Bytes, String>> {
    let starting = async move {
        let detail = |why: Problem| why.body()["detail"].as_str().unwrap_or_default().to_owned();
        let turn = begin(&node, slot, TURN_TIMEOUT).await.map_err(detail)?;
        let response = download(&node, Freshness::Linearizable, turn).await;
        let response = response.map_err(detail)?;
        let input = Input(response.into_body().into_data_stream(), Bytes::new());
        let (sender, mut chunks) = mpsc::channel(1);
        let output = BufWriter::with_capacity(MESSAGE_LEN, Output(sender));
        let copying = runtime::spawn_blocking(move || copy_with_trailer(input, output));
        let failure = stream::once(copying)
            .map(|ended| ended.map_err(io::Error::from).flatten())
            .flat_map(|ended| stream::iter(ended.err().map(|why| Err(why.to_string()))));
        Ok(stream::poll_fn(move |context| chunks.poll_recv(context))
            .map(Ok)
            .chain(failure))
    };
    starting.try_flatten_stream().boxed()
}

/// The body, and the unread part of its last chunk.
struct Input(BodyDataStream, Bytes);

impl Read for Input {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        while self.1.is_empty()
            && let Some(chunk) = Handle::current().block_on(self.0.next())
        {
            self.1 = chunk.map_err(io::Error::other)?;
        }
        let len = bytes.len().min(self.1.len());
        bytes[..len].copy_from_slice(&self.1.split_to(len));
        Ok(len)
    }
}

struct Output(mpsc::Sender<Bytes>);

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = Handle::current()
            .block_on(self.0.send_timeout(Bytes::copy_from_slice(bytes), IDLE_MAX));
        sent.map(|()| bytes.len())
            .map_err(|_| io::Error::other("the client stopped reading"))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
