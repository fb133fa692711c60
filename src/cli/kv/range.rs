//! Selects keys, and reads any number of them in pages at one revision.

use super::gateway::Gateway;
use std::io;
use synod_etcd::pb;

const PAGE_KEYS_MIN: i64 = 16;
const PAGE_KEYS_MAX: i64 = 16_384;
/// Pages grow until they have this many bytes of keys and values.
const PAGE_BYTES_TARGET: usize = 2 << 20;

/// One key, or all keys that start with it.
pub(super) struct Keys {
    pub key: Vec<u8>,
    pub is_prefix: bool,
}

impl Keys {
    /// The `key` and `range_end` of a request. An end of one zero byte means that the range has no end.
    pub(super) fn bounds(&self) -> (Vec<u8>, Vec<u8>) {
        let key = self.key.clone();
        if !self.is_prefix {
            return (key, Vec::new());
        }
        match key.iter().rposition(|byte| *byte < u8::MAX) {
            Some(last) => {
                let mut end = key[..=last].to_vec();
                end[last] += 1;
                (key, end)
            }
            None if key.is_empty() => (vec![0], vec![0]),
            None => (key, vec![0]),
        }
    }
}

/// Passes each page to `on_page`. A `revision` of 0 means the store's revision at the first page.
pub(super) async fn read(
    gateway: &Gateway,
    keys: &Keys,
    revision: i64,
    keys_only: bool,
    mut on_page: impl FnMut(&[pb::KeyValue]) -> io::Result<()>,
) -> anyhow::Result<()> {
    let (key, range_end) = keys.bounds();
    let mut request = pb::RangeRequest {
        key: key.into(),
        range_end: range_end.into(),
        limit: PAGE_KEYS_MIN,
        revision,
        keys_only,
        ..Default::default()
    };
    loop {
        let page = match gateway.range(&request).await {
            Err(why) if why.is_too_large() && request.limit > PAGE_KEYS_MIN => {
                request.limit = PAGE_KEYS_MIN;
                continue;
            }
            page => page?,
        };
        on_page(&page.kvs)?;
        let Some(last) = page.kvs.last().filter(|_| page.more) else {
            return Ok(());
        };
        request.key = [&last.key[..], &[0]].concat().into();
        if request.revision == 0 {
            request.revision = page.header.map_or(0, |header| header.revision);
        }
        let sizes = page.kvs.iter().map(|it| it.key.len() + it.value.len());
        if sizes.sum::<usize>() < PAGE_BYTES_TARGET {
            request.limit = (2 * request.limit).min(PAGE_KEYS_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_ends_before_the_next_prefix() {
        let bounds = |key: &[u8], is_prefix| {
            let key = key.to_vec();
            Keys { key, is_prefix }.bounds()
        };
        assert_eq!(bounds(b"a/", false), (b"a/".to_vec(), Vec::new()));
        assert_eq!(bounds(b"a/", true), (b"a/".to_vec(), b"a0".to_vec()));
        assert_eq!(bounds(b"a\xff", true).1, b"b");
        assert_eq!(bounds(b"\xff", true), (vec![0xff], vec![0]));
        assert_eq!(bounds(b"", true), (vec![0], vec![0]));
    }
}
