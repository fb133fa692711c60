//! Tells the application's own writes from those that a compromised node has made in its name.
//!
//! A counter of release 0.2.0 has no MAC, and a node could imitate one. So the client creates a marker before it
//! acknowledges the first write with a MAC. No command deletes a counter, so the marker closes that downgrade for good.

use super::{Answer, Client};
use crate::counter::{Counter, History, Unauthenticated};
use crate::error::Error;
use crate::keys::Keys;
use crate::mac::{self, Scope, Trailer};
use std::sync::PoisonError;
use synod_agent::KeyEpoch;
use synod_proof::{CounterAction, CounterOutcome, CounterRequest, CounterState};
use synod_wire::Term;

fn refusal(counter: &Counter, reason: &str) -> Error {
    Error::Unauthenticated(Box::new(Unauthenticated {
        counter: counter.clone(),
        reason: reason.to_owned(),
    }))
}

impl Client {
    fn mac_keys(&self) -> Option<&Keys> {
        let keys = self.0.keys.as_ref();
        keys.filter(|_| self.0.config.authenticate_writes)
    }

    fn scope<'a>(&self, name: &'a str) -> Scope<'a> {
        Scope {
            chain_id: self.0.config.chain_id,
            contract: self.0.config.contract,
            name,
        }
    }

    pub(crate) async fn add_mac(
        &self,
        write: &mut CounterRequest,
        last: Option<&Counter>,
    ) -> Result<(), Error> {
        let Some(keys) = self.mac_keys() else {
            return Ok(());
        };
        if write.note.len() > Self::NOTE_LEN_MAX {
            let why = format!(
                "a note has at most {} bytes beside its MAC",
                Self::NOTE_LEN_MAX
            );
            return Err(Error::Invalid(why));
        }
        let seen = last.map_or(Term(0), |last| last.history.recovery_term);
        let (key, name) = (keys.mac(keys.current).await?, write.name.clone());
        self.scope(&name)
            .seal(key.expose(), keys.current, seen, write);
        Ok(())
    }

    /// Checks the MAC of the answer's counter, and removes it from the note.
    pub(super) async fn authenticate(
        &self,
        counter: &mut Counter,
        answer: &Answer,
    ) -> Result<(), Error> {
        let Some(keys) = self.mac_keys() else {
            return Ok(());
        };
        let Some(Trailer { epoch, .. }) = Trailer::parse(&counter.note) else {
            return self.allow_without_mac(counter).await;
        };
        // A forger chooses the epoch, so a rotation is named only if this guest can have had one.
        let is_first = keys.current == KeyEpoch::V1 { root: 0, app: 0 };
        let is_earlier =
            epoch == KeyEpoch::V0 || epoch != keys.current && keys.current.is_at_least(epoch);
        let may_have_rotated = is_earlier && !is_first;
        let when = if may_have_rotated {
            " from before a key rotation"
        } else {
            ""
        };
        let key = match keys.mac(epoch).await {
            Ok(key) => key,
            Err(why) if why.is_transient() => return Err(why),
            Err(why) => {
                return Err(refusal(
                    counter,
                    &format!("it needs a key of epoch {epoch}{when}, but {why}"),
                ));
            }
        };
        let scope = self.scope(&counter.name);
        if !scope.verify(key.expose(), &answer.operation.state) {
            let reason = match epoch {
                KeyEpoch::V0 if may_have_rotated => {
                    "a key rotation has replaced its key of guest API v0, or its MAC is wrong"
                }
                _ => "its MAC is wrong, so a node may be compromised",
            };
            return Err(refusal(counter, reason));
        }
        counter.note.truncate(counter.note.len() - mac::TRAILER_LEN);
        (counter.key_epoch, counter.tolerated) = (Some(epoch), answer.tolerated);
        Ok(())
    }

    /// A counter's note without its MAC, and whether that MAC is right. No marker can excuse a missing one.
    pub(crate) async fn open_note(
        &self,
        name: &str,
        state: &CounterState,
    ) -> Result<(Vec<u8>, bool), Error> {
        let Some((keys, trailer)) = self.mac_keys().zip(Trailer::parse(&state.note)) else {
            return Ok((state.note.clone(), false));
        };
        let is_authentic = match keys.mac(trailer.epoch).await {
            Ok(key) => self.scope(name).verify(key.expose(), state),
            Err(why) if why.is_transient() => return Err(why),
            Err(_) => false,
        };
        let note = &state.note[..state.note.len() - mac::TRAILER_LEN];
        Ok((note.to_vec(), is_authentic))
    }

    /// The marker is read after the counter. If it is absent, no write with a MAC was acknowledged before that answer.
    async fn allow_without_mac(&self, counter: &Counter) -> Result<(), Error> {
        if self.0.config.min_key_epoch.is_some() {
            return Err(refusal(
                counter,
                "it has no MAC, and a minimum key epoch is set",
            ));
        }
        let marker = self.ask(&self.request(&mac::marker(&counter.name))).await?;
        if History::of(&marker.proof.signed.checkpoint) != counter.history {
            return Err(restarted());
        }
        if marker.operation.outcome == CounterOutcome::NotFound {
            // A loss may have taken the marker, and a write without a MAC does not show that the application accepted it.
            return match self.trust().judge(&marker.proof, &marker.operation) {
                Err(Error::Interrupted(mut loss)) => {
                    loss.counter = Some(counter.clone());
                    Err(Error::Interrupted(loss))
                }
                _ => Ok(()),
            };
        }
        let now = self.ask(&self.request(&counter.name)).await?;
        Err(match now.operation.state.value == counter.value {
            true => refusal(counter, "it has no MAC, although an earlier write had one"),
            false => Error::Unavailable("another client is migrating the counter".to_owned()),
        })
    }

    /// It follows the write, or a crash in between would leave a genuine counter without a MAC that nobody accepts.
    pub(super) async fn create_marker(&self, written: &Counter) -> Result<(), Error> {
        let marked = || self.0.marked.lock().unwrap_or_else(PoisonError::into_inner);
        let is_needed = written.key_epoch.is_some() && self.0.config.min_key_epoch.is_none();
        if !is_needed || marked().get(&written.name) == Some(&written.history) {
            return Ok(());
        }
        let mut create = self.request(&mac::marker(&written.name));
        create.action = CounterAction::Create;
        create.accept_recovery = Some(written.history.recovery_term).filter(|term| term.0 != 0);
        match self.ask(&create).await?.operation.outcome {
            CounterOutcome::Ok | CounterOutcome::Conflict => {
                marked().insert(written.name.clone(), written.history);
                Ok(())
            }
            CounterOutcome::QuotaExceeded => Err(Error::Refused(
                "its quota has no room for the counter's marker. Raise the cluster to feature level 3, or set a \
                 minimum key epoch"
                    .to_owned(),
            )),
            _ => Err(restarted()),
        }
    }
}

fn restarted() -> Error {
    Error::Unavailable("it was restarted or recovered during the request".to_owned())
}
