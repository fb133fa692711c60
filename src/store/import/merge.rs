//! Walks through the keys of both sides in order, a page at a time. Copying, resuming and comparing all use it.

use super::source::Source;
use super::target::Target;
use anyhow::Result;
use bytes::Bytes;
use prost::Message as _;
use sha2::{Digest as _, Sha256};
use std::collections::VecDeque;
use synod_etcd::pb::KeyValue;

/// etcd limits a page only by its number of keys. That number doubles while the pages are small.
const PAGE_LEN_MIN: i64 = 16;
const PAGE_LEN_MAX: i64 = 1_024;
const PAGE_BYTES: usize = 4 << 20;

pub(super) enum Key {
    Equal(KeyValue),
    /// As etcd has it. The version is 0 if only the copy has the key.
    Different(KeyValue),
}

#[derive(Default)]
struct Side {
    page: VecDeque<KeyValue>,
    last_key: Bytes,
    has_ended: bool,
}

impl Side {
    fn needs_page(&self) -> bool {
        self.page.is_empty() && !self.has_ended
    }

    fn fill(&mut self, page: Vec<KeyValue>) {
        match page.last() {
            Some(last) => self.last_key = last.key.clone(),
            None => self.has_ended = true,
        }
        self.page = page.into();
    }
}

#[derive(Default)]
pub(super) struct Merge {
    revision: i64,
    page_len: i64,
    original: Side,
    copy: Side,
    /// etcd's keys so far, and all of them.
    pub done: u64,
    pub all: u64,
}

impl Merge {
    pub(crate) fn at(revision: i64) -> Self {
        Self {
            revision,
            page_len: PAGE_LEN_MIN,
            ..Self::default()
        }
    }

    /// The caller may change the keys of the copy that have been returned.
    pub(crate) async fn next(&mut self, source: &Source, target: &Target) -> Result<Option<Key>> {
        if self.original.needs_page() {
            let page = source
                .page(self.revision, &self.original.last_key, self.page_len)
                .await?;
            let page_len = if page.encoded_len() < PAGE_BYTES {
                self.page_len * 2
            } else {
                self.page_len / (1 + page.encoded_len() / PAGE_BYTES) as i64
            };
            self.page_len = page_len.clamp(PAGE_LEN_MIN, PAGE_LEN_MAX);
            self.all = self.done + page.count.unsigned_abs();
            self.original.fill(page.kvs);
        }
        if self.copy.needs_page() {
            self.copy
                .fill(target.page(self.copy.last_key.clone()).await?);
        }
        let next = self.original.page.front();
        if let Some(KeyValue { key, .. }) = self
            .copy
            .page
            .pop_front_if(|it| next.is_none_or(|next| it.key < next.key))
        {
            return Ok(Some(Key::Different(KeyValue {
                key,
                ..KeyValue::default()
            })));
        }
        let Some(kv) = self.original.page.pop_front() else {
            return Ok(None);
        };
        self.done += 1;
        let hashed = || KeyValue {
            value: Sha256::digest(&kv.value).to_vec().into(),
            ..kv.clone()
        };
        Ok(Some(
            match self.copy.page.pop_front_if(|it| it.key == kv.key) {
                Some(copy) if copy == hashed() => Key::Equal(kv),
                _ => Key::Different(kv),
            },
        ))
    }
}
