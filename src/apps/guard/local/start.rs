//! Decides whether the program may start from a directory, and words the refusal if not.

use super::added;
use super::digest::Tree;
use super::note::Note;
use crate::approval::{Request, find_approval};
use crate::failure::{Exit, Failure};
use crate::options::Options;
use synod_client::{
    Address, Counter, Hash, History, Interruption, KeyEpoch, SecretKey, Unauthenticated,
};

const USE_A_VOLUME: &str = "On a volume, without --local, a program restarts without an approval (docs/applications/one-program.md).";
const UNCHECKED: &str =
    "Guard CANNOT CHECK the directory, so approve only a disk that you know to be the latest.";
const KEY_LOST: &str = "the counter's digest has a key of guest API v0, which a key rotation replaces for good, and this \
                        guest's keys have been rotated. If that was before the program's last run, do NOT approve";

/// A start that is allowed, if the counter is still `last`.
pub(crate) struct Start {
    pub last: Option<Counter>,
    pub digest: Hash,
    pub note: Note,
    /// The message that the owner has signed, if the start needed that.
    pub approved: Option<String>,
}

/// The result of reading the counter.
pub(crate) enum Found {
    Intact(Option<Counter>),
    Interrupted(Interruption),
    Unauthenticated(Unauthenticated),
}

impl Found {
    /// The counter, if its digest and note are the application's own.
    pub(crate) fn trusted(&self) -> Option<&Counter> {
        match self {
            Self::Intact(counter) => counter.as_ref(),
            Self::Interrupted(found) => found.counter.as_ref(),
            Self::Unauthenticated(_) => None,
        }
    }
}

/// The directory. A start after a rotation compares it under the old key, and commits it under the new one.
pub(crate) struct Disk {
    pub tree: Tree,
    /// Under the current key.
    pub digest: Hash,
    /// The key of the counter's digest.
    pub last_key: SecretKey,
    /// The guest's current epoch.
    pub epoch: KeyEpoch,
}

impl Disk {
    /// Whether a rotation can explain why the digest differs. A valid MAC proves that the key is still the same, so this
    /// concerns only counters of release 0.2.0.
    fn may_lack_key_of(&self, last: &Counter) -> bool {
        let has_rotated = !matches!(self.epoch, KeyEpoch::V0 | KeyEpoch::V1 { root: 0, app: 0 });
        has_rotated
            && last.key_epoch.is_none()
            && !self.tree.is_empty()
            && last.digest != self.digest_as_last()
            && added::find(&self.tree, self.last_key.expose(), last.digest).is_none()
    }

    fn digest_as_last(&self) -> Hash {
        self.tree.digest(self.last_key.expose())
    }
}

/// The options with which a new counter starts on a cluster that has this history.
fn accepting_options(found: &Interruption) -> String {
    let cold_starts = format!("--max-cold-starts {}", found.history.cold_starts);
    match found.is_recovery {
        true => format!(
            "--accept-recovery {} {cold_starts}",
            found.history.recovery_term
        ),
        false => cold_starts,
    }
}

pub(crate) fn decide(
    options: &Options,
    app: Address,
    found: &Found,
    disk: &Disk,
) -> Result<Start, Failure> {
    let (dir, name) = (options.dir.display(), &options.counter);
    let mut last = found.trusted();
    let note = last.map_or(Some(Note::default()), |last| Note::parse(&last.note));
    let mut note = note.ok_or_else(|| {
        Exit::Failed.with(match last.is_some_and(|it| it.note.starts_with(b"directory/")) {
            true => format!("counter {name} belongs to a volume. Remove --local."),
            false => format!("counter {name} was not written by this version of guard. Pass another --counter."),
        })
    })?;
    let state = compare(disk, found, &note);
    let doubt: Option<(String, History)> = match found {
        Found::Unauthenticated(found) => {
            // The number of approvals is lost. It must never be understated, so every write counts as one.
            note.approvals = found.counter.value.saturating_add(1);
            last = Some(&found.counter);
            Some((format!("{found}. {state}"), found.counter.history))
        }
        Found::Interrupted(found) if last.is_none() => {
            let options = accepting_options(found);
            let reason = format!(
                "{found}. {state} If the application has never used this counter, pass {options} instead."
            );
            Some((reason, found.history))
        }
        Found::Interrupted(found) => Some((format!("{found}. {state}"), found.history)),
        Found::Intact(Some(last)) if disk.may_lack_key_of(last) => {
            Some((format!("{KEY_LOST}. {UNCHECKED}"), last.history))
        }
        Found::Intact(Some(last)) if note.is_running => {
            let reason = "the last run did not stop cleanly, or another copy is still running";
            Some((format!("{reason}. {state} {USE_A_VOLUME}"), last.history))
        }
        Found::Intact(Some(last)) if last.digest != disk.digest_as_last() => {
            return Err(Exit::Mismatch.with(mismatch(options, disk, last)));
        }
        Found::Intact(None) if !disk.tree.is_empty() && !options.adopt => {
            return Err(Exit::Mismatch.with(format!(
                "{dir} has data, but application {app} has no counter {name}. Check --counter and the cluster, or pass \
                 --adopt to protect this data from now on."
            )));
        }
        Found::Intact(_) => None,
    };
    let (mut signature, mut approved) = (None, None);
    if let Some((reason, history)) = doubt {
        let request = Request {
            chain_id: options.config.chain_id,
            contract: options.config.contract,
            app,
            counter: name,
            value: last.map(|last| last.value),
            history,
            // The failed run printed its digest under its own key, and the owner compares the two.
            digest: disk.digest_as_last(),
        };
        let message = request.message();
        signature = Some(find_approval(options, &reason, &message)?);
        approved = Some(message);
    }
    Ok(Start {
        last: last.cloned(),
        digest: disk.digest,
        note: note.running(signature),
        approved,
    })
}

fn mismatch(options: &Options, disk: &Disk, last: &Counter) -> String {
    let (dir, name) = (options.dir.display(), &options.counter);
    if let Some(added) = added::find(&disk.tree, disk.last_key.expose(), last.digest) {
        let names: String = added.iter().map(|path| format!("\n  {path:?}")).collect();
        return format!(
            "{dir} is the copy that counter {name} names, but with these additions:{names}\nMove them out of the \
             directory or delete them, then start again."
        );
    }
    let fault = match disk.tree.is_empty() {
        true => "is empty, but the application has data",
        // Such a guest cannot tell whether its keys have been rotated.
        false if disk.epoch == KeyEpoch::V0 && last.key_epoch.is_none() => {
            "was last used before a key rotation, or is not the copy that the counter names"
        }
        false => "is an older copy, belongs to a fork, or was changed without guard",
    };
    format!(
        "{dir} {fault}: its digest is {}, and counter {name} has {} at value {}. Mount the latest disk. If that is \
         lost, start over with a new --counter and --adopt.",
        disk.digest_as_last(),
        last.digest,
        last.value
    )
}

/// What the owner should know about the directory before approving it.
fn compare(disk: &Disk, found: &Found, note: &Note) -> &'static str {
    let last = found.trusted();
    let is_same = last.map(|last| last.digest == disk.digest_as_last());
    match (is_same, note.is_running) {
        _ if disk.tree.is_empty() => "The directory is EMPTY.",
        _ if matches!(found, Found::Unauthenticated(_)) => UNCHECKED,
        (Some(true), true) => "The directory is exactly as it was BEFORE that run.",
        (Some(true), false) => {
            "The directory is the one that the counter names, but a later run may be lost."
        }
        (Some(false), _) => {
            "The directory differs from the one that the counter names, as a newer copy would. An older copy would too."
        }
        (None, _) => "The directory has data, but the counter does not exist.",
    }
}
