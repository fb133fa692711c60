//! Reads any number of keys in pages at one revision.

use std::io;
use synod_command::gateway::Gateway;
use synod_command::keys::Keys;
use synod_etcd::pb;

const PAGE_KEYS_MIN: i64 = 16;
const PAGE_KEYS_MAX: i64 = 16_384;
/// Pages grow until they have this many bytes of keys and values.
const PAGE_BYTES_TARGET: usize = 2 << 20;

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
