//! Downloads the records that the counter names. A record counts only if the hashes lead to it from the counter.

use super::record::{self, Head, Header};
use super::tree::Tree;
use crate::approval::{Request, find_approval};
use crate::copy::session::Session;
use crate::failure::{Exit, Failure};
use crate::options::Options;
use bytes::Bytes;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use synod_client::{Counter, Error, EtcdMethod, Hash, KeyEpoch};
use synod_etcd::pb;

const KEY_DOMAIN: &str = "synod/directory/v1";
/// How many numbers one request asks for. It has room for as many records that were never committed.
const BATCH_RECORDS: u64 = 32;

/// Returns the counter's head. After a recovery or a cold start, that needs the application owner's approval.
pub(crate) async fn check(session: &Session, options: &Options) -> Result<Head, Failure> {
    let found = match session.client.read(&options.counter).await {
        Err(Error::Interrupted(found)) => found,
        other => return head_of(other?.as_ref()),
    };
    let head = head_of(found.counter.as_ref())?;
    let request = Request {
        chain_id: options.config.chain_id,
        contract: options.config.contract,
        app: session.client.app().unwrap_or_default(),
        counter: &options.counter,
        value: found.counter.as_ref().map(|it| it.value),
        history: found.history,
        digest: Hash(head.hash),
    };
    let state = match head.next {
        0 => "is EMPTY",
        _ => "may lack its latest writes",
    };
    let message = request.message();
    find_approval(options, &format!("{found}. The volume {state}."), &message)?;
    tracing::info!("the application owner has approved this start:\n  {message}");
    session.client.accept(found.history);
    Ok(head)
}

fn head_of(counter: Option<&Counter>) -> Result<Head, Failure> {
    let counter = counter.ok_or_else(|| {
        Exit::Mismatch.with("this application has no such volume. Check --counter.")
    })?;
    let head = Head::parse(&counter.note, counter.digest.0);
    head.ok_or_else(|| {
        Exit::Unavailable.with("the volume has changed its format. Start guard again.")
    })
}

/// Returns the files, or `None` if the counter no longer has this head and a running copy has deleted its records.
pub(crate) async fn download(session: &Session, head: Head) -> Result<Option<Tree>, Failure> {
    let (mut chain, mut batch, mut hash) = (Vec::new(), BTreeMap::new(), head.hash);
    for number in (head.first..head.next).rev() {
        if !batch.contains_key(&hash) {
            let first = number.saturating_sub(BATCH_RECORDS - 1).max(head.first);
            let range = [first, number + 1].map(|it| session.key(&format!("records/{it:016x}")));
            batch = fetch(session, range).await?;
        }
        let key = session.key(&format!("records/{number:016x}-{}", hex::encode(hash)));
        for _ in 0..session.nodes {
            if !batch.contains_key(&hash) {
                batch.extend(fetch(session, [key.clone(), Bytes::new()]).await?);
            }
            if !batch.contains_key(&hash) {
                session.etcd.next_node();
            }
        }
        let Some(record) = batch.remove(&hash) else {
            let now = head_of(session.client.read(&session.counter).await?.as_ref())?;
            return (now != head).then_some(None).ok_or_else(|| missing(number));
        };
        let header = Header::of(&record).ok_or_else(|| unreadable(number))?;
        hash = header.previous;
        chain.push((number, header.epoch, record));
    }
    let (mut tree, mut secrets) = (Tree::default(), BTreeMap::new());
    for (number, epoch, record) in chain.into_iter().rev() {
        let secret = match secrets.entry(epoch) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                let epoch = KeyEpoch::from_bytes(epoch).ok_or_else(|| unreadable(number))?;
                new.insert(session.client.key(KEY_DOMAIN, epoch).await?)
            }
        };
        let changes =
            record::decrypt(&record, secret.expose()).ok_or_else(|| unreadable(number))?;
        changes.into_iter().for_each(|it| tree.apply(it));
    }
    Ok(Some(tree))
}

/// Returns the records of a range of keys, by the hash that this process has computed.
async fn fetch(
    session: &Session,
    [key, range_end]: [Bytes; 2],
) -> Result<BTreeMap<[u8; 32], Bytes>, Failure> {
    let request = pb::RangeRequest {
        key,
        range_end,
        limit: 2 * BATCH_RECORDS.cast_signed(),
        ..Default::default()
    };
    let found: pb::RangeResponse = session.call(EtcdMethod::Range, &request).await?;
    // Each is a copy, so that the rest of the node's response is freed.
    let records = found.kvs.iter().map(|it| Bytes::copy_from_slice(&it.value));
    Ok(records.map(|it| (Sha256::digest(&it).into(), it)).collect())
}

fn missing(number: u64) -> Failure {
    Exit::Mismatch.with(format!(
        "record {number} of the volume is missing or damaged on every node that answered. Restore the cluster's backup, \
         or --import an export under a new --counter."
    ))
}

fn unreadable(number: u64) -> Failure {
    Exit::Failed.with(format!(
        "cannot decrypt record {number} of the volume. Use the KMS that wrote it."
    ))
}
