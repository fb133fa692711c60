//! Per-member queues for frames that go over links, so that an unreachable member never blocks the driver.
//! A full queue drops frames, as UDP does.

use crate::links::Links;
use std::collections::BTreeMap;
use std::time::Duration;
use synod_wire::Token;
use tokio::sync::mpsc;

/// Frames that wait for one member's link.
const QUEUE_LEN_MAX: usize = 128;
/// The deadline for sending a frame, including dialling.
const SEND_WITHIN: Duration = Duration::from_secs(2);

/// One queue for each member, created on first use.
pub struct SendQueues {
    links: Links,
    queues: BTreeMap<Token, mpsc::Sender<Vec<u8>>>,
}

impl SendQueues {
    /// Starts without any queue.
    pub fn new(links: Links) -> Self {
        Self {
            links,
            queues: BTreeMap::new(),
        }
    }

    /// Queues a frame. Returns false if the queue is full and the frame was dropped.
    pub fn send(&mut self, to: Token, frame: Vec<u8>) -> bool {
        let links = &self.links;
        let queue = self.queues.entry(to).or_insert_with(|| {
            let (sender, receiver) = mpsc::channel(QUEUE_LEN_MAX);
            tokio::spawn(deliver(links.clone(), to, receiver));
            sender
        });
        queue.try_send(frame).is_ok()
    }

    /// Drops the queues of members for which `stays` is false, which ends their tasks.
    pub fn keep(&mut self, stays: impl Fn(Token) -> bool) {
        self.queues.retain(|token, _| stays(*token));
    }
}

async fn deliver(links: Links, to: Token, mut frames: mpsc::Receiver<Vec<u8>>) {
    while let Some(frame) = frames.recv().await {
        if let Err(why) = links.frame(to, frame, SEND_WITHIN).await {
            tracing::trace!(%to, "cannot send a frame over the link: {why}");
        }
    }
}
