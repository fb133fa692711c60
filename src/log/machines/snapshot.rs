//! Encodes the replicated state as a snapshot, and decodes it. Both directions stream.

use super::{Section, State};
use crate::fencing::check_voters;
use crate::format::hashed::Hashed;
use crate::format::level::FeatureLevel;
use crate::format::snapshot::{
    Decoded, SnapshotError, SnapshotHeader, SnapshotId, VERSION_INTERLEAVED, VERSION_SECTIONS,
};
use crate::format::stream::{Decoder, Encoder};
use crate::state::LogState;
use std::io::{self, Read, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use synod_wire::Hash;

/// The state at one index. Later entries do not change it, so another thread can encode it.
pub(crate) struct View {
    pub header: SnapshotHeader,
    pub(crate) log: LogState,
    sections: Vec<Section>,
}

impl View {
    /// Writes snapshot version 3.
    pub(crate) fn write_to(&self, output: &mut dyn Write) -> io::Result<SnapshotId> {
        self.write_hashed(&mut Hashed::new(output))
    }

    /// Writes snapshot version 3 to an empty output that hashes it anyway, such as a draft.
    pub(crate) fn write_hashed(&self, output: &mut Hashed<impl Write>) -> io::Result<SnapshotId> {
        let mut encoder = Encoder::new(output);
        encoder.put(&(VERSION_SECTIONS, self.log.level, &self.header))?;
        encoder.put(&(&self.log, self.sections.len()))?;
        for section in &self.sections {
            section(&mut encoder)?;
        }
        encoder.finish()?;
        let (len, hash) = output.summary();
        Ok(self.header.id(len, hash))
    }
}

impl State {
    /// Whether snapshots have version 2, which is encoded from the state itself and not from a view.
    pub(crate) fn is_interleaved(&self) -> bool {
        self.log.level == FeatureLevel::V1 && self.is_legacy_at_level_1()
    }

    /// State machines above the cluster's level get no section, because other nodes may not have them.
    pub(crate) fn view(&self, header: SnapshotHeader) -> View {
        let machines = self.machines.iter();
        let active = machines.filter(|machine| machine.first_level() <= self.log.level);
        View {
            header,
            log: self.log.clone(),
            sections: active.map(|machine| machine.section()).collect(),
        }
    }

    /// Writes a snapshot in the version of the state's feature level.
    pub fn encode(
        &self,
        header: &SnapshotHeader,
        output: &mut dyn Write,
    ) -> io::Result<SnapshotId> {
        if !self.is_interleaved() {
            return self.view(header.clone()).write_to(output);
        }
        let mut output = Hashed::new(output);
        let mut encoder = Encoder::new(&mut output);
        encoder.put(&(VERSION_INTERLEAVED, header))?;
        self.machines[0].save_interleaved(&mut encoder, &self.log)?;
        encoder.finish()?;
        let (len, hash) = output.summary();
        Ok(header.id(len, hash))
    }

    /// Decodes a snapshot into a new state with the same state machines. It hashes the very bytes that it decodes, and
    /// returns nothing from them unless the hash is `expected`.
    pub fn decode(
        &self,
        input: &mut dyn Read,
        expected: Hash,
    ) -> Result<Decoded<Self>, SnapshotError> {
        let mut decoder = Decoder::new(input);
        // A state machine need not expect damaged bytes, and the checksum explains them better than its panic.
        let decoded = catch_unwind(AssertUnwindSafe(|| self.decode_unchecked(&mut decoder)));
        let end = decoder.finish()?;
        if end.hash != expected {
            let found = end.hash;
            return Err(SnapshotError::Checksum { expected, found });
        }
        let (header, mut state) = decoded.map_err(|_| "a state machine panicked".to_owned())??;
        if end.trailing > 0 {
            return Err(format!("{} trailing bytes", end.trailing).into());
        }
        if state.is_interleaved() {
            state.log.schedule.wrote(end.len);
        }
        state.log.trim_terms();
        let id = header.id(end.len, end.hash);
        Ok(Decoded { id, header, state })
    }

    fn decode_unchecked(
        &self,
        input: &mut Decoder,
    ) -> Result<(SnapshotHeader, Self), SnapshotError> {
        let mut state = self.empty();
        match input.take()? {
            VERSION_INTERLEAVED if self.is_legacy_at_level_1() => {
                let header = input.take()?;
                state.log = state.machines[0].load_interleaved(input)?;
                Ok((header, state))
            }
            VERSION_SECTIONS => {
                let (found, highest) = (input.take()?, self.highest_level());
                if found > highest {
                    return Err(SnapshotError::Level { found, highest });
                }
                let header = input.take()?;
                state.log = input.take()?;
                if state.log.level != found {
                    return Err("it names two feature levels".to_owned().into());
                }
                state.load_sections(input)?;
                Ok((header, state))
            }
            version => Err(format!("this program cannot read version {version}").into()),
        }
    }

    /// A state machine without a section keeps its default state.
    fn load_sections(&mut self, input: &mut Decoder) -> Result<(), SnapshotError> {
        let (level, mut previous) = (self.log.level, None);
        for _ in 0..input.take::<usize>()? {
            let (tag, name): (u8, String) = input.take()?;
            let mut machines = self.machines.iter_mut();
            let Some(machine) = machines.find(|machine| machine.id() == (tag, &*name)) else {
                return Err(SnapshotError::UnknownSection { tag, name });
            };
            if previous.replace(tag) >= Some(tag) || machine.first_level() > level {
                return Err(format!("section {tag} is out of order or above the level").into());
            }
            machine.load(input)?;
        }
        Ok(())
    }
}

impl Decoded<State> {
    /// Checks that the parts of a snapshot from another node fit together.
    pub(crate) fn check(&self) -> Result<(), String> {
        check_voters(&self.header.voters)?;
        let (log, index) = (&self.state.log, self.id.index);
        let wrong = if index == 0 || log.applied_index != index {
            "applied index"
        } else if log.tree.size() != index || !log.tree.holds_together() {
            "tree"
        } else {
            return Ok(());
        };
        Err(format!(
            "the snapshot at entry {index} has an inconsistent {wrong}"
        ))
    }
}
