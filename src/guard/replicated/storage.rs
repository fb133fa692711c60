//! The directory's records, as keys in the application's namespace. `docs/design/directory.md` lists the keys.

use super::counter::HeadCounter;
use super::session::{Outcome, Session};
use crate::failure::Exit;
use bytes::Bytes;
use rand_core::{OsRng, RngCore};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use synod_client::{EtcdMethod, KeyEpoch};
use synod_directory::Error::Full;
use synod_directory::{Epoch, Head, RESERVE_BYTES, RecordId, Storage};
use synod_etcd::pb;
use zeroize::Zeroizing;

const KEY_DOMAIN: &str = "synod/directory/v1";
const PAGE_KEYS: u64 = 4_096;
const TXN_OPERATIONS_MAX: usize = 64;

pub(crate) struct Namespace {
    session: Arc<Session>,
    counter: HeadCounter,
    secrets: BTreeMap<Epoch, Zeroizing<[u8; 32]>>,
    /// The revision of the last collection.
    collected_at: Option<i64>,
    /// The caller has made the next change of the node in advance.
    has_switched: Arc<AtomicBool>,
}

impl Namespace {
    pub(crate) fn new(session: &Arc<Session>, has_switched: Arc<AtomicBool>) -> Self {
        Self {
            session: Arc::clone(session),
            counter: HeadCounter::new(Arc::clone(session)),
            secrets: BTreeMap::new(),
            collected_at: None,
            has_switched,
        }
    }

    fn call<R: prost::Message + Default>(
        &self,
        method: EtcdMethod,
        request: &impl prost::Message,
    ) -> Outcome<R> {
        self.session.block_on(self.session.call(method, request))
    }

    fn txn(
        &self,
        compare: Vec<pb::Compare>,
        success: Vec<pb::RequestOp>,
    ) -> Outcome<pb::TxnResponse> {
        self.call(
            EtcdMethod::Txn,
            &pb::TxnRequest {
                compare,
                success,
                failure: Vec::new(),
            },
        )
    }

    fn set(&self, key: Bytes, value: Bytes) -> Outcome<i64> {
        let response: pb::PutResponse = self.call(
            EtcdMethod::Put,
            &pb::PutRequest {
                key,
                value,
                ..Default::default()
            },
        )?;
        Ok(response.header.unwrap_or_default().revision)
    }

    /// It sorts before every record with this number.
    fn bound(&self, number: u64) -> Bytes {
        self.session.key(&format!("records/{number:016x}"))
    }

    fn key(&self, id: &RecordId) -> Bytes {
        self.session.key(&format!(
            "records/{:016x}-{}",
            id.number,
            hex::encode(id.hash)
        ))
    }
}

fn record_id(key: &[u8]) -> Option<RecordId> {
    let (number, hash) = str::from_utf8(key)
        .ok()?
        .rsplit_once('/')?
        .1
        .split_once('-')?;
    Some(RecordId {
        number: u64::from_str_radix(number, 16).ok()?,
        hash: hex::decode(hash).ok()?.try_into().ok()?,
    })
}

fn delete(key: Bytes, range_end: Bytes) -> pb::RequestOp {
    pb::RequestOp {
        request_delete_range: Some(pb::DeleteRangeRequest {
            key,
            range_end,
            prev_kv: false,
        }),
        ..Default::default()
    }
}

impl Storage for Namespace {
    fn head(&mut self) -> Outcome<Head> {
        self.session.block_on(self.counter.head())
    }

    fn claim(&mut self) -> Outcome<Head> {
        self.session.block_on(self.counter.claim())
    }

    fn advance(&mut self, head: Head) -> Outcome<bool> {
        self.session.block_on(self.counter.advance(head))
    }

    fn confirm(&mut self) -> Outcome<()> {
        self.session.block_on(self.counter.confirm())
    }

    fn list(&mut self, first: u64, limit: u64) -> Outcome<BTreeMap<RecordId, i64>> {
        let mut listed = BTreeMap::new();
        let mut request = pb::RangeRequest {
            key: self.bound(first),
            range_end: self.bound(u64::MAX),
            limit: PAGE_KEYS.cast_signed(),
            keys_only: true,
            ..Default::default()
        };
        for _ in 0..limit.div_ceil(PAGE_KEYS) {
            let page: pb::RangeResponse = self.call(EtcdMethod::Range, &request)?;
            let keys = page.kvs.iter().take(PAGE_KEYS as usize);
            listed.extend(keys.filter_map(|it| Some((record_id(&it.key)?, it.mod_revision))));
            match page.kvs.last() {
                Some(last) if page.more => request.key = [&last.key[..], &[0]].concat().into(),
                _ => break,
            }
        }
        Ok(listed)
    }

    fn get(&mut self, ids: &[RecordId]) -> Outcome<Vec<Bytes>> {
        let get = |id| pb::RequestOp {
            request_range: Some(pb::RangeRequest {
                key: self.key(id),
                ..Default::default()
            }),
            ..Default::default()
        };
        let responses = self
            .txn(Vec::new(), ids.iter().map(get).collect())?
            .responses;
        Ok(responses
            .into_iter()
            .filter_map(|it| Some(it.response_range?.kvs.pop()?.value))
            .collect())
    }

    fn put(&mut self, id: RecordId, record: Bytes) -> Outcome<i64> {
        self.set(self.key(&id), record)
    }

    fn discard(&mut self, ids: &[RecordId]) -> Outcome<()> {
        for ids in ids.chunks(TXN_OPERATIONS_MAX) {
            self.txn(
                Vec::new(),
                ids.iter()
                    .map(|id| delete(self.key(id), Bytes::new()))
                    .collect(),
            )?;
        }
        Ok(())
    }

    /// A repeated delete could reach a cluster that has been restored from a backup, and needs those records again. A
    /// restore before the confirmation fails that. A later one that loses the advance loses the marker too.
    fn collect(&mut self, first: u64) -> Outcome<()> {
        let (key, marker) = (
            self.session.key("collection"),
            Bytes::copy_from_slice(&self.salt()),
        );
        let condition = match self.set(key.clone(), marker.clone()) {
            // Freeing space must not need any. The newest record is nearly as good: it precedes the advance by a moment.
            Err(Full) => {
                let head = self.head()?;
                let key = self.key(&RecordId {
                    number: head.next.saturating_sub(1),
                    hash: head.hash,
                });
                pb::Compare {
                    key,
                    result: pb::CompareResult::Greater as i32,
                    version: Some(0),
                    ..Default::default()
                }
            }
            Err(why) => return Err(why),
            Ok(_) => pb::Compare {
                key,
                target: pb::CompareTarget::Value as i32,
                value: Some(marker),
                ..Default::default()
            },
        };
        self.confirm()?;
        let response = self.txn(
            vec![condition],
            vec![delete(self.bound(0), self.bound(first))],
        )?;
        if !response.succeeded {
            // The space is still taken, and the collection stays due.
            return Err(Full);
        }
        // Deleted records would stay in the history until the quota is full. The lag spares the application's watchers.
        match self
            .collected_at
            .replace(response.header.unwrap_or_default().revision)
        {
            Some(revision) => self
                .session
                .block_on(async { self.session.compact(revision).await.or(Ok(())) }),
            None => Ok(()),
        }
    }

    fn reserve(&mut self) -> Outcome<()> {
        let request = pb::RangeRequest {
            key: self.session.key("reserve"),
            count_only: true,
            ..Default::default()
        };
        let found: pb::RangeResponse = self.call(EtcdMethod::Range, &request)?;
        if found.count == 0 {
            self.set(request.key, vec![0; RESERVE_BYTES as usize].into())?;
        }
        Ok(())
    }

    fn release(&mut self) -> Outcome<()> {
        self.confirm()?;
        self.txn(
            Vec::new(),
            vec![delete(self.session.key("reserve"), Bytes::new())],
        )
        .map(drop)
    }

    fn nodes(&self) -> usize {
        self.session.nodes
    }

    fn next_node(&mut self) {
        if !self.has_switched.swap(false, Ordering::Relaxed) {
            self.session.etcd.next_node();
        }
    }

    fn epoch(&self) -> Epoch {
        self.session
            .client
            .key_epoch()
            .unwrap_or(KeyEpoch::V0)
            .to_bytes()
    }

    fn secret(&mut self, epoch: Epoch) -> Outcome<Zeroizing<[u8; 32]>> {
        if let Some(secret) = self.secrets.get(&epoch) {
            return Ok(secret.clone());
        }
        let session = &self.session;
        let unknown = "the volume has a key of a newer release. Use that release.";
        let named =
            KeyEpoch::from_bytes(epoch).ok_or_else(|| session.stop(Exit::Failed.with(unknown)))?;
        let key = session.block_on(async {
            session
                .client
                .key(KEY_DOMAIN, named)
                .await
                .map_err(|why| session.stop(why.into()))
        })?;
        Ok(self
            .secrets
            .entry(epoch)
            .or_insert(Zeroizing::new(*key.expose()))
            .clone())
    }

    fn salt(&mut self) -> [u8; 32] {
        let mut salt = [0; 32];
        OsRng.fill_bytes(&mut salt);
        salt
    }
}
