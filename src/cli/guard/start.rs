//! Decides whether the program may start from a directory, and words the refusal if not.

use super::approval::{self, Request};
use super::digest::Tree;
use super::failure::{Exit, Failure};
use super::note::Note;
use super::options::Options;
use synod_client::{Address, Counter, Hash, History, Interruption};

/// A start that is allowed, if the counter is still `last`.
pub struct Start {
    pub last: Option<Counter>,
    pub digest: Hash,
    pub note: Note,
    /// The message that the owner has signed, if the start needed that.
    pub approved: Option<String>,
}

pub fn decide(
    options: &Options,
    app: Address,
    last: Option<Counter>,
    interruption: Option<&Interruption>,
    tree: Tree,
) -> Result<Start, Failure> {
    let (dir, name) = (options.dir.display(), &options.counter);
    let note = last
        .as_ref()
        .map_or(Some(Note::default()), |last| Note::parse(&last.note));
    let note = note.ok_or_else(|| {
        Exit::Failed.with(format!(
            "counter {name} was not written by this version of guard. Pass another --counter."
        ))
    })?;
    let is_same = last.as_ref().is_some_and(|last| last.digest == tree.digest);
    let doubt: Option<(String, History)> = match (interruption, &last) {
        (Some(found), _) => Some((found.to_string(), found.history)),
        (None, Some(last)) if note.is_running => Some((
            "the last run did not stop cleanly, or another copy is still running".to_owned(),
            last.history,
        )),
        (None, Some(last)) if !is_same => {
            let fault = match tree.is_empty {
                true => "is empty, but the application has data",
                false => "is an older copy, belongs to a fork, or was changed without guard",
            };
            return Err(Exit::Mismatch.with(format!(
                "{dir} {fault}: its digest is {}, and counter {name} has {} at value {}. Mount the latest disk. If that \
                 is lost, start over with a new --counter and --adopt.",
                tree.digest, last.digest, last.value
            )));
        }
        (None, None) if !tree.is_empty && !options.adopt => {
            return Err(Exit::Mismatch.with(format!(
                "{dir} has data, but application {app} has no counter {name}. Check --counter and the cluster, or pass \
                 --adopt to protect this data from now on."
            )));
        }
        (None, _) => None,
    };
    let (mut signature, mut approved) = (None, None);
    if let Some((reason, history)) = doubt {
        let request = Request {
            chain_id: options.config.chain_id,
            contract: options.config.contract,
            app,
            counter: name,
            value: last.as_ref().map(|last| last.value),
            history,
            digest: tree.digest,
        };
        let message = request.message();
        let reason = format!("{reason}. {}", compare(tree, last.as_ref(), &note));
        let reason = match interruption {
            Some(found) if found.is_recovery && last.is_none() => format!(
                "{reason} If the application has never used this counter, pass --accept-recovery {} instead.",
                history.recovery_term
            ),
            _ => reason,
        };
        signature = Some(find_approval(options, &reason, &message)?);
        approved = Some(message);
    }
    Ok(Start {
        last,
        digest: tree.digest,
        note: note.running(signature),
        approved,
    })
}

/// What the owner should know about the directory before approving it.
fn compare(tree: Tree, last: Option<&Counter>, note: &Note) -> &'static str {
    let is_same = last.map(|last| last.digest == tree.digest);
    match (is_same, note.is_running) {
        _ if tree.is_empty => "The directory is EMPTY.",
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

fn find_approval(options: &Options, reason: &str, message: &str) -> Result<Vec<u8>, Failure> {
    let Some(owner) = options.owner else {
        return Err(Exit::NeedsApproval.with(format!(
            "{reason} Only the application's owner can approve this start. Add --owner ADDRESS to guard's command line."
        )));
    };
    let mut given = String::new();
    for signature in &options.approvals {
        match approval::verify(signature, message, owner) {
            Ok(signature) => return Ok(signature),
            Err(why) => given = format!("{given} {why}"),
        }
    }
    if let Some(file) = &options.missing_approval {
        given = format!("{given} The approval file {} is missing.", file.display());
    }
    Err(Exit::NeedsApproval.with(format!(
        "{reason}{given}\nMake sure that no other copy is running. To start from this directory, the owner {owner} \
         signs this line:\n  {message}\nSign it with synod guard approve 'LINE' --keystore FILE, or with any wallet \
         (EIP-191). Then start guard with the signature in SYNOD_GUARD_APPROVAL or --approval-file."
    )))
}
