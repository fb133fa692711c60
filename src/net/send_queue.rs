//! Per-member queues for frames that go over links, so that an unreachable member never blocks the driver.
//! A full queue drops frames, as UDP does.

use crate::links::Links;
use std::collections::BTreeMap;
use std::time::Duration;
use synod_wire::Token;
use tokio::sync::mpsc;

/// Frames that wait for one member's link.
const QUEUE_LEN_MAX: usize = 128;
/// Dialling included.
const SEND_WITHIN: Duration = Duration::from_secs(2);

/// The queues, made when they are first needed.
pub struct SendQueues {
    links: Links,
    queues: BTreeMap<Token, mpsc::Sender<Vec<u8>>>,
}

impl SendQueues {
    /// Nothing is queued.
    pub fn new(links: Links) -> Self {
        Self {
            links,
            queues: BTreeMap::new(),
        }
    }

    /// Queue a frame; false = the queue is full and the frame is dropped.
    pub fn send(&mut self, to: Token, frame: Vec<u8>) -> bool {
        let links = &self.links;
        let queue = self.queues.entry(to).or_insert_with(|| {
            let (sender, receiver) = mpsc::channel(QUEUE_LEN_MAX);
            tokio::spawn(deliver(links.clone(), to, receiver));
            sender
        });
        queue.try_send(frame).is_ok()
    }

    /// Members only; the others' tasks end with their queues.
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
