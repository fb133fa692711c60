//! Evaluates a range request: filters, limit, sorting and projection.

use crate::budget::Budget;
use crate::error::Error;
use crate::keyspace::Keyspace;
use crate::request::{RangeRequest, SortOrder, SortTarget};
use crate::response::{KeyValue, RangeResponse};
use crate::version::Version;
use bytes::Bytes;
use std::cmp::Ordering;

pub(crate) fn range(
    keyspace: &Keyspace,
    request: &RangeRequest,
    budget: &mut Budget,
) -> Result<RangeResponse, Error> {
    let revision = match request.revision {
        ..=0 => keyspace.revision(),
        past => past,
    };
    keyspace.check_readable(revision)?;
    let (mut count, mut found) = (0, Vec::new());
    let candidates_max = request.candidates_max();
    keyspace.scan(&request.range, revision, budget, |version| {
        count += 1;
        if found.len() < candidates_max && request.passes_filters(version) {
            found.push(version);
        }
    })?;

    let order = |a: &&Version, b: &&Version| request.order(a, b);
    let limit = request.keys_max();
    let more = found.len() > limit;
    let is_sorted =
        request.sort_target == SortTarget::Key && request.sort_order != SortOrder::Descend;
    if more && !is_sorted {
        found.select_nth_unstable_by(limit, order);
    }
    found.truncate(limit);
    for version in &found {
        budget.respond(match request.keys_only {
            true => version.key().len() as u64,
            false => version.data_bytes(),
        })?;
    }
    if !is_sorted {
        found.sort_unstable_by(order);
    }
    Ok(RangeResponse {
        revision: keyspace.revision(),
        kvs: found.iter().map(|found| request.project(found)).collect(),
        more,
        count,
    })
}

impl RangeRequest {
    fn keys_max(&self) -> usize {
        let limit = usize::try_from(self.limit).ok();
        limit.filter(|limit| *limit > 0).unwrap_or(usize::MAX)
    }

    /// How many keys, in key order, take part in the sort. One more than the limit shows whether there are more.
    fn candidates_max(&self) -> usize {
        let filters = [
            self.min_mod_revision,
            self.max_mod_revision,
            self.min_create_revision,
            self.max_create_revision,
        ];
        match (self.sort_target, self.sort_order) {
            _ if self.count_only => 0,
            (SortTarget::Key, SortOrder::None | SortOrder::Ascend) => {
                self.keys_max().saturating_add(1)
            }
            // Without an explicit order or a filter, etcd sorts only the keys that it has fetched for the limit.
            (_, SortOrder::None) if filters == [0; 4] => self.keys_max().saturating_add(1),
            _ => usize::MAX,
        }
    }

    fn passes_filters(&self, version: &Version) -> bool {
        let within = |revision, min, max| revision >= min && (max == 0 || revision <= max);
        let (modified, created) = (version.mod_revision(), version.create_revision());
        within(modified, self.min_mod_revision, self.max_mod_revision)
            && within(created, self.min_create_revision, self.max_create_revision)
    }

    fn order(&self, a: &Version, b: &Version) -> Ordering {
        let ascending = match self.sort_target {
            SortTarget::Key => a.key().cmp(b.key()),
            SortTarget::Version => a.version().cmp(&b.version()),
            SortTarget::Create => a.create_revision().cmp(&b.create_revision()),
            SortTarget::Mod => a.mod_revision().cmp(&b.mod_revision()),
            SortTarget::Value => a.value().cmp(b.value()),
        };
        let directed = match self.sort_order {
            SortOrder::None | SortOrder::Ascend => ascending,
            SortOrder::Descend => ascending.reverse(),
        };
        directed.then_with(|| a.key().cmp(b.key()))
    }

    fn project(&self, version: &Version) -> KeyValue {
        let mut kv = version.to_key_value();
        if self.keys_only {
            kv.value = Bytes::new();
        }
        kv
    }
}
