//! Reads a part of a backup's snapshot without building its state. The caller must authenticate the bytes, because the
//! snapshot's hash is not checked. Bad content is reported as `InvalidData`.

use super::State;
use crate::format::level::FeatureLevel;
use crate::format::snapshot::{SnapshotHeader, VERSION_SECTIONS};
use crate::format::stream::Decoder;
use crate::state::LogState;
use crate::state_machine::StateMachine;
use std::collections::BTreeSet;
use std::io::{self, Read};
use synod_wire::Token;

/// A backup starts with the length and the hash of its snapshot.
const SNAPSHOT_AT: usize = 8 + 32;

/// A backup's plain text, of which only the snapshot's header has been read.
pub struct BackupReader<'a> {
    decoder: Decoder<'a>,
    header: SnapshotHeader,
}

fn invalid(why: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

impl<'a> BackupReader<'a> {
    /// Reads the header of a decrypted backup.
    pub fn open(input: &'a mut dyn Read) -> io::Result<Self> {
        input.read_exact(&mut [0; SNAPSHOT_AT])?;
        let mut decoder = Decoder::new(input);
        let (version, level): (u8, FeatureLevel) = decoder.take().map_err(invalid)?;
        if version != VERSION_SECTIONS || level > FeatureLevel::LATEST {
            return Err(invalid(format!(
                "this release cannot read snapshot version {version} at feature level {level}"
            )));
        }
        let header = decoder.take().map_err(invalid)?;
        Ok(Self { decoder, header })
    }

    /// Raft's voters at the time of the backup. A leader needs a majority of each set.
    pub fn voters(&self) -> Vec<BTreeSet<Token>> {
        self.header.voters.voter_sets()
    }

    /// The Raft term of the backup's last entry.
    pub fn raft_term(&self) -> u64 {
        self.header.last.map_or(0, |it| it.term)
    }

    /// Returns a decoder at the start of `M`'s snapshot. Sections have no lengths, so the earlier ones are loaded into
    /// `schema`, which must have their state machines.
    pub fn section<M: StateMachine>(mut self, mut schema: State) -> io::Result<Decoder<'a>> {
        let (_, sections): (LogState, usize) = self.decoder.take().map_err(invalid)?;
        for _ in 0..sections {
            let (tag, name): (u8, String) = self.decoder.take().map_err(invalid)?;
            if (tag, &*name) == (M::TAG, M::NAME) {
                return Ok(self.decoder);
            }
            let machine = schema
                .machines
                .iter_mut()
                .find(|it| it.id() == (tag, &*name));
            let machine = machine.ok_or_else(|| invalid(format!("section {tag} is unknown")))?;
            machine.load(&mut self.decoder).map_err(invalid)?;
        }
        Err(invalid(format!("the backup has no section {}", M::NAME)))
    }
}
