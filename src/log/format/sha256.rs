//! SHA-256 for long inputs: values, entries and snapshots. On a processor without SHA instructions, ring's assembly is
//! twice as fast as the portable code of `sha2`. Both use those instructions where they exist.

use ring::digest::{Context, SHA256};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::JoinHandle;
use synod_wire::Hash;

/// A shorter stream is not worth a thread.
const INLINE_BYTES_MAX: u64 = 1 << 20;
/// The parts of a stream that may wait for its thread.
const QUEUE_LEN_MAX: usize = 16;

/// An incremental SHA-256.
#[derive(Clone)]
pub(crate) struct Sha256(Context);

impl Sha256 {
    pub(crate) fn new() -> Self {
        Self(Context::new(&SHA256))
    }

    /// The hash of the concatenated parts.
    pub(crate) fn of(parts: &[&[u8]]) -> Hash {
        let mut digest = Self::new();
        parts.iter().for_each(|part| digest.update(part));
        digest.finish()
    }

    pub(crate) fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    pub(crate) fn finish(self) -> Hash {
        let mut hash = Hash::ZERO;
        hash.0.copy_from_slice(self.0.finish().as_ref());
        hash
    }
}

/// The SHA-256 of a stream. A long stream is hashed on a second thread, while the caller works on the same bytes.
pub(super) enum StreamHasher {
    /// The hash so far, and the number of its bytes.
    Inline(Box<Sha256>, u64),
    /// The thread ends when the sender is dropped.
    Thread(SyncSender<Vec<u8>>, JoinHandle<Hash>),
}

impl StreamHasher {
    pub(super) fn new() -> Self {
        Self::Inline(Box::new(Sha256::new()), 0)
    }

    pub(super) fn update(&mut self, bytes: &[u8]) {
        match self {
            Self::Inline(digest, len) => {
                digest.update(bytes);
                *len += bytes.len() as u64;
                if *len > INLINE_BYTES_MAX
                    && let Some(thread) = Self::spawn(Sha256::clone(digest))
                {
                    *self = thread;
                }
            }
            Self::Thread(parts, _) => {
                let sent = parts.send(bytes.to_vec());
                sent.expect("the thread runs until the sender is dropped");
            }
        }
    }

    /// `None` if the system has no thread to spare.
    fn spawn(mut digest: Sha256) -> Option<Self> {
        let (parts, queue) = sync_channel::<Vec<u8>>(QUEUE_LEN_MAX);
        let hash_all = move || {
            queue.iter().for_each(|part| digest.update(&part));
            digest.finish()
        };
        let thread = std::thread::Builder::new().name("snapshot-hash".to_owned());
        Some(Self::Thread(parts, thread.spawn(hash_all).ok()?))
    }

    pub(super) fn finish(self) -> Hash {
        match self {
            Self::Inline(digest, _) => digest.finish(),
            Self::Thread(parts, thread) => {
                drop(parts);
                thread.join().expect("hashing does not panic")
            }
        }
    }
}
