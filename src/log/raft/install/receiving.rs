//! Decodes a snapshot while it arrives. A thread reads the partial file behind its writer, so a slow decoder never
//! delays a chunk, and a transfer that continues after a restart is decoded from its first byte.

use crate::format::snapshot::{Decoded, SnapshotError};
use crate::machines::State;
use crate::runtime;
use crate::snapshot::file::Partial;
use std::io;
use std::thread::JoinHandle;

/// A shorter snapshot is decoded when it is complete.
const STREAMED_LEN_MIN: u64 = 1 << 20;

type Decoding = Result<Decoded<State>, SnapshotError>;

/// A partial file and its decoder. Dropping it ends the decoder and frees what it has decoded.
pub(super) struct Receiving {
    pub partial: Partial,
    /// `None` for a short snapshot, and if no thread could start.
    decoder: Option<JoinHandle<Decoding>>,
}

impl Receiving {
    pub(super) fn start(mut partial: Partial, schema: &State) -> Self {
        let id = partial.id;
        let spawn = || {
            let (mut input, schema) = (partial.follow(), schema.empty());
            let decode = move || schema.decode(&mut input, id.hash);
            runtime::try_spawn_thread("snapshot-decode", decode)
        };
        let decoder = (id.len >= STREAMED_LEN_MIN).then(spawn).flatten();
        Self { partial, decoder }
    }

    /// Returns the state if the decoded bytes had the announced hash. It blocks, and the file must be complete.
    pub(super) fn decode(&mut self, schema: &State) -> Decoding {
        let id = self.partial.id;
        assert_eq!(self.partial.offset(), id.len, "the decoder would wait");
        match self.decoder.take() {
            Some(decoder) => decoder
                .join()
                .map_err(|_| io::Error::other("the decoder has panicked"))?,
            None => schema.decode(&mut self.partial.reader(), id.hash),
        }
    }
}
