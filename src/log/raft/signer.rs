//! Signs this node's own checkpoints. A request names only a size, so a peer cannot choose what is signed.
//!
//! The request skips fencing. Its answer is a public fact about committed entries, which holds in every term, and a
//! leader that has just resigned still needs its last checkpoint.

use super::error::refuse_stopped;
use super::{Inner, Log};
use crate::checkpoints::RECENT_MAX;
use crate::fencing::Refusal;
use crate::format::rpc::{Cosignature, Response};
use crate::util::lock;
use std::sync::Arc;
use std::time::Duration;
use synod_proof::{NoteKey, Voter};
use synod_wire::SessionKey;

/// How long a request waits for this node to apply the entry.
const APPLY_WAIT: Duration = Duration::from_millis(500);

pub(super) struct Keys {
    pub session: Arc<SessionKey>,
    note: NoteKey,
}

impl Log {
    /// Gives the log the keys of this boot: the session key, and 32 random bytes for the Ed25519 key of its notes. It
    /// signs nothing before, and a later call replaces the keys.
    pub fn sign_with(&self, session: Arc<SessionKey>, note_seed: &[u8; 32]) {
        let note = NoteKey::new(note_seed, &session);
        *lock(&self.0.keys) = Some(Arc::new(Keys { session, note }));
    }

    pub(super) async fn serve_sign(&self, size: u64, as_note: bool) -> Result<Response, Refusal> {
        self.0.ensure_running()?;
        self.wait_applied(size, APPLY_WAIT).await?;
        self.0
            .sign(size, as_note)
            .map(Box::new)
            .map(Response::Signed)
    }
}

impl Inner {
    /// Fails once the log has diverged, stopped or been closed. A full disk leaves the applied state correct.
    pub(super) fn ensure_running(&self) -> Result<(), Refusal> {
        if let Some(why) = lock(&self.out.fault).clone() {
            return Err(Refusal::Stopped(why));
        }
        // The applier owns the sender of the index.
        match *self.closed.borrow() || self.out.applied.index.has_changed().is_err() {
            true => Err(refuse_stopped("the log is closed")),
            false => Ok(()),
        }
    }

    /// The keys, if this node may sign.
    pub(super) fn signing_keys(&self) -> Result<Arc<Keys>, Refusal> {
        self.ensure_running()?;
        let missing = || Refusal::NotDone("this node has no signing key yet".to_owned());
        lock(&self.keys).clone().ok_or_else(missing)
    }

    pub(super) fn sign(&self, size: u64, as_note: bool) -> Result<Cosignature, Refusal> {
        if self.out.fence.has_anchor_conflict() {
            let why = "this node's log does not contain the anchor that is on chain";
            return Err(Refusal::NotDone(why.to_owned()));
        }
        let (keys, recent) = (self.signing_keys()?, &self.out.applied.checkpoints);
        let Some(applied) = lock(recent).at(size).cloned() else {
            return Err(Refusal::NotDone(format!(
                "entry {size} is not among this node's last {RECENT_MAX} entries of feature level 2"
            )));
        };
        let own = (self.token, keys.session.public());
        let is_own = |voter: &Voter| (voter.token, voter.session) == own;
        if !applied.epoch.voters.iter().any(is_own) {
            return Err(Refusal::NotDone(format!(
                "this node's session is not a voter at entry {size}"
            )));
        }
        let checkpoint = applied.checkpoint();
        let signature = applied.signature.unwrap_or_else(|| {
            let signature = keys.session.sign_compact(&checkpoint.digest());
            if let Some(applied) = lock(recent).at(size) {
                applied.signature = Some(signature);
            }
            signature
        });
        Ok(Cosignature {
            signature: signature.into(),
            note: as_note.then(|| keys.note.sign(&checkpoint)),
        })
    }
}
