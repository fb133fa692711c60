//! Describes each revision for receipts. The description is read from a command and its result after it has run.

use crate::keyspace::{Change, Keyspace};
use crate::request::{Command, DeleteRequest, Op, PutRequest, Txn};
use crate::response::{DeleteResponse, OpResponse, Response, TxnResponse};
use crate::version::{Position, Version};
use synod_log::Entry;
use synod_proof::KvChange;

/// The steps of a revision that `command` has just made. Only an expiry makes more than one revision.
pub(crate) fn changes(
    entry: &Entry,
    keyspace: &Keyspace,
    revision: i64,
    command: &Command,
    response: &Response,
) -> Vec<KvChange> {
    match (command, response) {
        (Command::Put(request), _) => vec![put(entry, keyspace, revision, request)],
        (Command::Delete(request), Response::Delete(response)) => vec![delete(request, response)],
        (Command::Txn(txn), Response::Txn(response)) => {
            let mut changes = Vec::new();
            follow(entry, keyspace, revision, txn, response, &mut changes);
            changes
        }
        (Command::Revoke { .. } | Command::Expire | Command::ExpireLeases { .. }, _) => {
            vec![revoke(keyspace, revision)]
        }
        _ => unreachable!("no other command makes a revision"),
    }
}

fn history(keyspace: &Keyspace, revision: i64) -> impl Iterator<Item = &Change> {
    let changes = keyspace.changes_from(Position::first_of(revision));
    changes.map_while(move |(position, change)| (position.revision == revision).then_some(change))
}

fn put(entry: &Entry, keyspace: &Keyspace, revision: i64, request: &PutRequest) -> KvChange {
    // The history has the version even if a later step of the transaction has deleted it.
    let stored = || {
        history(keyspace, revision).find_map(|change| match change {
            Change::Put(version) if version.key() == &request.key[..] => Some(version),
            _ => None,
        })
    };
    let keeps = request.ignore_value || request.ignore_lease;
    let stored = keeps.then(stored).flatten();
    let value = stored.map_or(&request.value[..], Version::value);
    KvChange::Put {
        value_hash: entry.hash_of(value),
        lease: stored.map_or(request.lease, Version::lease),
        key: request.key.to_vec(),
    }
}

fn delete(request: &DeleteRequest, response: &DeleteResponse) -> KvChange {
    KvChange::Delete {
        deleted: response.deleted.cast_unsigned(),
        key: request.range.key.to_vec(),
        end: request.range.end.to_vec(),
    }
}

fn revoke(keyspace: &Keyspace, revision: i64) -> KvChange {
    let (mut lease, mut deleted) = (0, 0);
    for change in history(keyspace, revision) {
        if let Change::Delete(versions) = change {
            lease = versions.first().map_or(lease, Version::lease);
            deleted += versions.len() as u64;
        }
    }
    KvChange::Revoke { lease, deleted }
}

/// Appends the puts and deletes of the branches that ran.
fn follow(
    entry: &Entry,
    keyspace: &Keyspace,
    revision: i64,
    txn: &Txn,
    response: &TxnResponse,
    changes: &mut Vec<KvChange>,
) {
    let ops = match response.succeeded {
        true => &txn.success,
        false => &txn.failure,
    };
    for step in ops.iter().zip(&response.responses) {
        match step {
            (Op::Put(request), _) => changes.push(put(entry, keyspace, revision, request)),
            (Op::Delete(request), OpResponse::Delete(response)) => {
                changes.push(delete(request, response));
            }
            (Op::Txn(nested), OpResponse::Txn(response)) => {
                follow(entry, keyspace, revision, nested, response, changes);
            }
            _ => {}
        }
    }
}
