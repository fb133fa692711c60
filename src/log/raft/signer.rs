//! Signs this node's own checkpoints. A request names only a size, so a peer cannot choose what is signed.
//!
//! The request skips fencing. Its answer is a public fact about committed entries, which holds in every term, and a
//! leader that has just resigned still needs its last checkpoint.

use super::error::refuse_stopped;
use super::strict::{Strict, UNCONFIRMED};
use super::{Inner, Log};
use crate::checkpoints::{Applied, RECENT_MAX};
use crate::fencing::Refusal;
use crate::format::audit::{Finding, Memory};
use crate::format::rpc::{Cosignature, Response};
use crate::util::lock;
use std::sync::Arc;
use std::time::Duration;
use synod_proof::NoteKey;
use synod_wire::SessionKey;

/// How long a request waits for this node to apply the entry.
const APPLY_WAIT: Duration = Duration::from_millis(500);

pub(super) struct Keys {
    pub session: Arc<SessionKey>,
    note: NoteKey,
}

impl Log {
    /// Gives the log the keys of this boot: the session key, and 32 random bytes for the Ed25519 key of its notes. It
    /// signs nothing before, and only the first call has an effect.
    pub fn sign_with(&self, session: Arc<SessionKey>, note_seed: &[u8; 32]) {
        let note = NoteKey::new(note_seed, &session);
        lock(&self.0.keys).get_or_insert_with(|| Arc::new(Keys { session, note }));
    }

    /// Like [`Self::sign_with`], but also replaces earlier keys, for a running node that has registered again.
    pub fn replace_keys(&self, session: Arc<SessionKey>, note_seed: &[u8; 32]) {
        let note = NoteKey::new(note_seed, &session);
        *lock(&self.0.keys) = Some(Arc::new(Keys { session, note }));
    }

    /// Why this node would not sign its newest entry.
    pub fn signing_refusal(&self) -> Option<String> {
        let size = *self.0.out.applied.index.borrow();
        match self.0.own_entry(size) {
            Ok((_, Memory::Intact)) => None,
            Ok((_, Memory::Lost | Memory::Earlier)) => Some(UNCONFIRMED.to_owned()),
            Err(Refusal::NotDone(why)) => Some(why),
            Err(why) => Some(why.to_string()),
        }
    }

    pub(super) async fn serve_checkpoint(&self, size: u64) -> Result<Finding, Refusal> {
        self.wait_applied(size, APPLY_WAIT).await?;
        let (entry, memory) = self.0.own_entry(size)?;
        Ok(Finding::Checkpoint(Box::new(entry.checkpoint()), memory))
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

    /// An entry at which this session is a voter.
    pub(super) fn own_entry(&self, size: u64) -> Result<(Applied, Memory), Refusal> {
        if self.out.fence.has_anchor_conflict() {
            let why = "this node's log does not contain the anchor that is on chain";
            return Err(Refusal::NotDone(why.to_owned()));
        }
        let (keys, mut strict) = (self.signing_keys()?, lock(&self.strict));
        let mut recent = lock(&self.out.applied.checkpoints);
        let Some(applied) = recent.at(size).cloned() else {
            return Err(Refusal::NotDone(format!(
                "entry {size} is not among this node's last {RECENT_MAX} entries of feature level 2"
            )));
        };
        if !applied.lists(self.token, keys.session.public()) {
            return Err(Refusal::NotDone(format!(
                "this node's session is not a voter at entry {size}"
            )));
        }
        let memory = strict.as_mut().map_or(Ok(Memory::Intact), |strict| {
            strict.see(&self.out.fence);
            strict.check(&recent, &applied)
        });
        Ok((
            applied,
            memory.map_err(|why| Refusal::NotDone(why.to_owned()))?,
        ))
    }

    pub(super) fn sign(&self, size: u64, as_note: bool) -> Result<Cosignature, Refusal> {
        let (applied, Memory::Intact) = self.own_entry(size)? else {
            lock(&self.strict).iter().for_each(Strict::hurry);
            return Err(Refusal::NotDone(UNCONFIRMED.to_owned()));
        };
        let (keys, recent) = (self.signing_keys()?, &self.out.applied.checkpoints);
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
