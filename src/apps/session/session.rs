//! One end of a session, as two bounded queues of frames. Both tasks and threads can use them.

use crate::frames::{CHUNK_BYTES, Frame, read_frame, write_frame};
use anyhow::{Context, Result, bail};
use bytes::Bytes;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

const QUEUE_LEN: usize = 8;
const PING_INTERVAL: Duration = Duration::from_secs(15);
const SILENCE_MAX: Duration = Duration::from_secs(60);
const BROKEN: &str = "the connection has ended early";

/// The reason with which the peer has refused or ended a session. A broken connection is another error.
#[derive(Debug)]
pub struct PeerFailed(String);

impl std::fmt::Display for PeerFailed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for PeerFailed {}

pub struct Session {
    pub incoming: Incoming,
    pub outgoing: Outgoing,
}

pub struct Incoming(mpsc::Receiver<Frame>);

/// The connection is closed once every clone is dropped, and all frames are sent.
#[derive(Clone)]
pub struct Outgoing(mpsc::Sender<Frame>);

impl Session {
    pub fn start(stream: impl AsyncRead + AsyncWrite + Send + 'static) -> Self {
        let (mut reader, mut writer) = split(stream);
        let (received, incoming) = mpsc::channel(QUEUE_LEN);
        let (outgoing, mut unsent) = mpsc::channel(QUEUE_LEN);
        tokio::spawn(async move {
            while let Ok(Ok(frame)) = timeout(SILENCE_MAX, read_frame(&mut reader)).await {
                if frame != Frame::Ping && received.send(frame).await.is_err() {
                    // Closing a socket with unread data would reset it, and the peer would lose the last frames.
                    let sink = &mut tokio::io::sink();
                    drop(timeout(SILENCE_MAX, tokio::io::copy(&mut reader, sink)).await);
                    return;
                }
            }
        });
        tokio::spawn(async move {
            loop {
                let next = timeout(PING_INTERVAL, unsent.recv()).await;
                match next.unwrap_or(Some(Frame::Ping)) {
                    Some(frame) => write_frame(&mut writer, &frame).await?,
                    None => return writer.shutdown().await,
                }
            }
        });
        Self {
            incoming: Incoming(incoming),
            outgoing: Outgoing(outgoing),
        }
    }

    /// Joins a TCP connection to this session, until both have closed their halves.
    pub async fn tunnel(&mut self, stream: &mut tokio::net::TcpStream) -> Result<()> {
        let (reader, mut writer) = stream.split();
        let send = async {
            self.outgoing.stream(reader, Frame::Data).await?;
            self.outgoing.send(Frame::End).await
        };
        let receive = async {
            while let Frame::Data(bytes) = self.incoming.next().await? {
                writer.write_all(&bytes).await?;
            }
            Ok(writer.shutdown().await?)
        };
        tokio::try_join!(send, receive).map(drop)
    }
}

fn checked(frame: Option<Frame>) -> Result<Frame> {
    match frame.context(BROKEN)? {
        Frame::Failed(why) => bail!(PeerFailed(why)),
        frame => Ok(frame),
    }
}

impl Incoming {
    /// Fails if the peer has failed, or the connection has ended. It is safe to cancel.
    pub async fn next(&mut self) -> Result<Frame> {
        checked(self.0.recv().await)
    }

    pub fn blocking_next(&mut self) -> Result<Frame> {
        checked(self.0.blocking_recv())
    }

    /// Passes the peer's warnings to `warn`, until the peer confirms the work.
    pub async fn confirmation(&mut self, mut warn: impl FnMut(&str)) -> Result<()> {
        loop {
            match self.next().await? {
                Frame::Errors(text) => warn(&String::from_utf8_lossy(&text)),
                Frame::Done(_) => return Ok(()),
                _ => bail!("the copy has sent an unexpected message"),
            }
        }
    }
}

impl Outgoing {
    pub async fn send(&self, frame: Frame) -> Result<()> {
        self.0.send(frame).await.ok().context(BROKEN)
    }

    pub fn blocking_send(&self, frame: Frame) -> Result<()> {
        self.0.blocking_send(frame).ok().context(BROKEN)
    }

    /// Sends everything that `reader` yields, in frames of this kind.
    pub async fn stream(
        &self,
        mut reader: impl AsyncRead + Unpin,
        kind: fn(Bytes) -> Frame,
    ) -> Result<()> {
        loop {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            if reader.read_buf(&mut chunk).await? == 0 {
                return Ok(());
            }
            self.send(kind(chunk.into())).await?;
        }
    }

    /// Sends the last frame, with an exit code or an error.
    pub async fn finish(self, result: Result<u8>) {
        let frame = result.map_or_else(|why| Frame::Failed(format!("{why:#}")), Frame::Done);
        // The peer may be gone.
        drop(self.send(frame).await);
    }
}

/// Runs file operations on a thread of their own. They can wait for a cluster for ever, and a runtime would wait for a
/// blocking task at its end.
pub async fn on_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let (sender, receiver) = oneshot::channel();
    // The box lets all callers share one copy of the code that starts a thread.
    let run: Box<dyn FnOnce() + Send> = Box::new(move || drop(sender.send(work())));
    std::thread::Builder::new().spawn(run)?;
    receiver.await?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_idle_session_lasts_and_one_with_a_silent_peer_ends() {
        let (one, other) = tokio::io::duplex(CHUNK_BYTES);
        let (one, mut other) = (Session::start(one), Session::start(other));
        tokio::time::sleep(10 * SILENCE_MAX).await;
        one.outgoing.send(Frame::End).await.unwrap();
        assert_eq!(other.incoming.next().await.unwrap(), Frame::End);

        let (one, _silent) = tokio::io::duplex(CHUNK_BYTES);
        let ended = Session::start(one).incoming.next().await;
        assert_eq!(ended.unwrap_err().to_string(), BROKEN);
    }
}
