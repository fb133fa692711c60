//! The MAC at the end of a counter's note. docs/design/counters.md gives the format and the reasons.

use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};
use synod_agent::KeyEpoch;
use synod_proof::{CounterAction, CounterRequest, CounterState};
use synod_wire::{Address, Hash, Term};

const MAGIC: &[u8; 7] = b"\0mac/v1";
const TAG_LEN: usize = 16;
pub(crate) const TRAILER_LEN: usize = MAGIC.len() + KeyEpoch::LEN + size_of::<u64>() + TAG_LEN;

/// The counter that a MAC belongs to. The key stands for the application.
#[derive(Clone, Copy)]
pub(crate) struct Scope<'a> {
    pub chain_id: u64,
    pub contract: Address,
    pub name: &'a str,
}

impl Scope<'_> {
    fn hmac(
        self,
        key: &[u8; 32],
        value: u64,
        term: Term,
        digest: Hash,
        note: &[u8],
    ) -> Hmac<Sha256> {
        Hmac::<Sha256>::new_from_slice(key)
            .expect("HMAC takes a key of any length")
            .chain_update(self.chain_id.to_be_bytes())
            .chain_update(self.contract.0)
            .chain_update(Sha256::digest(self.name))
            .chain_update(value.to_be_bytes())
            .chain_update(term.0.to_be_bytes())
            .chain_update(digest.0)
            .chain_update(note)
    }

    /// Appends the trailer to a complete write. `seen` is the recovery term of the answer that the write builds on.
    pub(crate) fn seal(
        self,
        key: &[u8; 32],
        epoch: KeyEpoch,
        seen: Term,
        write: &mut CounterRequest,
    ) {
        let step = u64::from(write.action == CounterAction::Advance);
        let value = write.expected.saturating_add(step);
        let term = seen.max(write.accept_recovery.unwrap_or_default());
        let max_cold_starts = write.max_cold_starts.unwrap_or(u64::MAX);
        write.note.extend(MAGIC);
        write.note.extend(epoch.to_bytes());
        write.note.extend(max_cold_starts.to_be_bytes());
        let tag = self.hmac(key, value, term, write.digest, &write.note);
        write
            .note
            .extend(tag.finalize().into_bytes().iter().take(TAG_LEN));
    }

    /// Whether the application made this write, and the cluster met its conditions. A node could replay a lost write
    /// without them, to hide a recovery or a cold start.
    pub(crate) fn verify(self, key: &[u8; 32], stored: &CounterState) -> bool {
        let Some(trailer) = Trailer::parse(&stored.note) else {
            return false;
        };
        let (note, tag) = stored.note.split_at(stored.note.len() - TAG_LEN);
        let hmac = self.hmac(key, stored.value, stored.recovery_term, stored.digest, note);
        hmac.verify_truncated_left(tag).is_ok() && stored.cold_starts <= trailer.max_cold_starts
    }
}

/// What the end of a note claims.
pub(crate) struct Trailer {
    pub epoch: KeyEpoch,
    max_cold_starts: u64,
}

impl Trailer {
    pub(crate) fn parse(note: &[u8]) -> Option<Self> {
        let fields = note.last_chunk::<TRAILER_LEN>()?.strip_prefix(MAGIC)?;
        let (epoch, rest) = fields.split_first_chunk()?;
        Some(Self {
            epoch: KeyEpoch::from_bytes(*epoch)?,
            max_cold_starts: u64::from_be_bytes(*rest.first_chunk()?),
        })
    }
}

/// The counter whose existence says that this one must have a MAC. The nodes know its prefix, for their quotas.
pub(crate) fn marker(name: &str) -> String {
    format!("~mac.{}", Hash(Sha256::digest(name).into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: [u8; 32] = [1; 32];
    const SCOPE: Scope = Scope {
        chain_id: 2,
        contract: Address([3; 20]),
        name: "state",
    };

    fn stored() -> CounterState {
        let mut write = CounterRequest::read(None, SCOPE.name, Hash::ZERO);
        (write.action, write.expected) = (CounterAction::Advance, 3);
        (write.digest, write.note) = (Hash([6; 32]), b"note".to_vec());
        (write.accept_recovery, write.max_cold_starts) = (Some(Term(5)), Some(9));
        SCOPE.seal(&KEY, KeyEpoch::V1 { root: 7, app: 8 }, Term(0), &mut write);
        CounterState {
            value: 4,
            digest: write.digest,
            cold_starts: 9,
            recovery_term: Term(5),
            note: write.note,
        }
    }

    #[test]
    fn a_mac_fits_only_its_own_write() {
        assert!(SCOPE.verify(&KEY, &stored()));
        assert!(!SCOPE.verify(&[2; 32], &stored()));
        let changes: [fn(&mut Scope, &mut CounterState); 8] = [
            |scope, _| scope.chain_id += 1,
            |scope, _| scope.contract = Address::ZERO,
            |scope, _| scope.name = "other",
            |_, state| state.value += 1,
            |_, state| state.digest = Hash::ZERO,
            |_, state| state.recovery_term = Term(6),
            |_, state| state.cold_starts += 1,
            |_, state| state.note.truncate(4),
        ];
        for change in changes {
            let (mut scope, mut state) = (SCOPE, stored());
            change(&mut scope, &mut state);
            assert!(!scope.verify(&KEY, &state), "{state:?}");
        }
        for index in 0..stored().note.len() {
            let mut state = stored();
            state.note[index] ^= 2;
            assert!(!SCOPE.verify(&KEY, &state), "byte {index}");
        }
    }

    /// A change would refuse every stored counter, or lose its marker. Python's hmac and hashlib gave the values.
    #[test]
    fn the_encoding_is_stable() {
        let tag = u128::from_be_bytes(*stored().note.last_chunk().unwrap());
        assert_eq!(tag, 0x6088748db371bcf949c7163acc788401);
        assert_eq!(
            marker("state"),
            "~mac.0x4ba69735ca53765ed6a709edb56c6ea236b7193a3b29a6b390c346f0f4340e4e"
        );
    }
}
