//! Proof that one session has signed two histories.

use crate::checkpoint::Checkpoint;
use crate::json;
use serde::{Deserialize, Serialize};
use synod_wire::{SessionPublic, Token};

/// Two different checkpoints of one size. A correct node applies each index once in a session, whatever its leader
/// sends, so it never signs such a pair.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Contradiction {
    /// The accused node. Only its evidence or its registration shows that the key is its own.
    pub token: Token,
    /// The key that made both signatures.
    #[serde(with = "json::one")]
    pub session: SessionPublic,
    /// What it has signed.
    pub statements: [Statement; 2],
}

/// A checkpoint with one signature.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Statement {
    /// What was signed.
    pub checkpoint: Checkpoint,
    /// In the compact form of EIP-2098.
    #[serde(with = "json::one")]
    pub signature: [u8; 64],
}

impl Contradiction {
    /// An accusation, which proves nothing until [`Self::verify`] accepts it.
    pub fn new(token: Token, session: SessionPublic, signed: [(Checkpoint, [u8; 64]); 2]) -> Self {
        let statements = signed.map(|(checkpoint, signature)| Statement {
            checkpoint,
            signature,
        });
        Self {
            token,
            session,
            statements,
        }
    }

    /// The error says why the statements do not convict the holder of the key.
    pub fn verify(&self) -> Result<(), &'static str> {
        let [first, second] = self.statements.map(|it| it.checkpoint);
        if (first.cluster, first.size) != (second.cluster, second.size) {
            return Err("checkpoints of different sizes or clusters");
        }
        if first == second {
            return Err("the same checkpoint twice");
        }
        let is_signed = |it: &Statement| {
            self.session
                .verify_compact(&it.checkpoint.digest(), &it.signature)
        };
        match self.statements.iter().all(is_signed) {
            true => Ok(()),
            false => Err("an invalid signature"),
        }
    }
}
