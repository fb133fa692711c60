//! A checkpoint as a signed note (c2sp.org/tlog-checkpoint, c2sp.org/signed-note), for transparency log tools.
//!
//! Those tools verify Ed25519, so each boot of a member has an Ed25519 key. Its quote names only the session key, which
//! therefore signs the Ed25519 key.

use crate::checkpoint::{Checkpoint, SignedCheckpoint};
use crate::json;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use ed25519_dalek::{Signer as _, SigningKey, VerifyingKey};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use sha3::Keccak256;
use synod_wire::{SessionKey, SessionPublic, Token};

/// The signature type of Ed25519 in a note.
const ED25519: u8 = 1;

impl Checkpoint {
    /// The log's name in a note, which is also the name of every key. A recovery may fork the log, so it changes then.
    pub fn origin(&self) -> String {
        let (cluster, log_id, term) = (self.cluster, self.log_id, self.recovery_term);
        format!("synod/{cluster}/{log_id}/{term}")
    }

    /// The text that a note's signatures cover. The fields that C2SP does not define are extension lines.
    pub fn note_text(&self) -> String {
        format!(
            "{}\n{}\n{}\nvoters_hash {}\ncold_starts {}\nrecoveries {}\ntime_ms {}\n",
            self.origin(),
            self.size,
            BASE64_STANDARD.encode(self.root.0),
            self.voters_hash,
            self.cold_starts,
            self.recoveries,
            self.time_ms,
        )
    }
}

/// What the session key signs to endorse an Ed25519 key.
fn binding_digest(key: &[u8; 32]) -> [u8; 32] {
    let digest = Keccak256::new().chain_update("synod/note-key/v1");
    digest.chain_update(key).finalize().into()
}

/// The Ed25519 key of one boot.
pub struct NoteKey {
    secret: SigningKey,
    binding: [u8; 64],
}

impl NoteKey {
    /// Makes the key from 32 random bytes, and binds it to the session.
    pub fn new(seed: &[u8; 32], session: &SessionKey) -> Self {
        let secret = SigningKey::from_bytes(seed);
        let binding = session.sign_compact(&binding_digest(secret.verifying_key().as_bytes()));
        Self { secret, binding }
    }

    /// Signs [`Checkpoint::note_text`].
    pub fn sign(&self, checkpoint: &Checkpoint) -> NoteSignature {
        let text = checkpoint.note_text();
        NoteSignature {
            key: self.secret.verifying_key().to_bytes(),
            binding: self.binding,
            signature: self.secret.sign(text.as_bytes()).to_bytes(),
        }
    }
}

/// One voter's signature of a note.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NoteSignature {
    /// The Ed25519 public key.
    #[serde(with = "json::one")]
    pub key: [u8; 32],
    /// The session key's signature of `keccak256("synod/note-key/v1" ‖ key)`, in the compact form of EIP-2098.
    #[serde(with = "json::one")]
    pub binding: [u8; 64],
    /// The Ed25519 signature of the text.
    #[serde(with = "json::one")]
    pub signature: [u8; 64],
}

impl NoteSignature {
    /// Whether the key belongs to this session, and has signed this checkpoint.
    pub fn verify(&self, checkpoint: &Checkpoint, session: &SessionPublic) -> bool {
        let (text, signature) = (checkpoint.note_text(), self.signature.into());
        session.verify_compact(&binding_digest(&self.key), &self.binding)
            && VerifyingKey::from_bytes(&self.key)
                .is_ok_and(|key| key.verify_strict(text.as_bytes(), &signature).is_ok())
    }

    /// The verifier key, in the form that note tools take: `name+key ID+key`.
    pub fn vkey(&self, origin: &str) -> String {
        let key = BASE64_STANDARD.encode([&[ED25519][..], &self.key].concat());
        format!("{origin}+{}+{key}", hex::encode(self.key_id(origin)))
    }

    fn key_id(&self, name: &str) -> [u8; 4] {
        let digest = Sha256::digest([name.as_bytes(), &[b'\n', ED25519], &self.key].concat());
        [digest[0], digest[1], digest[2], digest[3]]
    }
}

/// A checkpoint that its signers have also signed as a note.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SignedNote {
    /// The checkpoint with its secp256k1 signatures.
    pub signed: SignedCheckpoint,
    /// The same signers' Ed25519 signatures.
    pub signatures: Vec<(Token, NoteSignature)>,
}

impl SignedNote {
    /// It checks nothing.
    pub fn new(signed: SignedCheckpoint, signatures: Vec<(Token, NoteSignature)>) -> Self {
        Self { signed, signatures }
    }

    /// The text, an empty line, and a line for each signature.
    pub fn encode(&self) -> String {
        let checkpoint = &self.signed.checkpoint;
        let origin = checkpoint.origin();
        let mut note = checkpoint.note_text() + "\n";
        for (_, signature) in &self.signatures {
            let bytes = [&signature.key_id(&origin)[..], &signature.signature].concat();
            note += &format!("\u{2014} {origin} {}\n", BASE64_STANDARD.encode(bytes));
        }
        note
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_wire::{ClusterId, Hash, Term};

    const CHECKPOINT: Checkpoint = Checkpoint {
        cluster: ClusterId(Hash([1; 32])),
        log_id: Hash([2; 32]),
        size: 30,
        root: Hash([0; 32]),
        voters_hash: Hash([4; 32]),
        cold_starts: 5,
        recoveries: 6,
        recovery_term: Term(7),
        time_ms: 8,
    };

    #[test]
    fn the_text_has_every_field() {
        let [cluster, log_id, voters] = ["01", "02", "04"].map(|byte| byte.repeat(32));
        let root = "A".repeat(43);
        let expected = format!(
            "synod/0x{cluster}/0x{log_id}/7\n30\n{root}=\nvoters_hash 0x{voters}\ncold_starts 5\nrecoveries 6\ntime_ms 8\n"
        );
        assert_eq!(CHECKPOINT.note_text(), expected);
    }

    #[test]
    fn a_signature_holds_only_for_its_checkpoint_and_its_session() {
        let [session, other] = [1, 2].map(|byte| SessionKey::from_bytes(&[byte; 32]).unwrap());
        let signature = NoteKey::new(&[9; 32], &session).sign(&CHECKPOINT);
        assert!(signature.verify(&CHECKPOINT, &session.public()));
        assert!(!signature.verify(&CHECKPOINT, &other.public()));
        let later = Checkpoint {
            time_ms: 9,
            ..CHECKPOINT
        };
        assert!(!signature.verify(&later, &session.public()));
        let unbound = NoteSignature {
            binding: signature.binding,
            ..NoteKey::new(&[8; 32], &other).sign(&CHECKPOINT)
        };
        assert!(!unbound.verify(&CHECKPOINT, &session.public()));
    }
}
