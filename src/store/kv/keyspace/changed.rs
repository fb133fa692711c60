//! Finds the revisions that changed a range from the indexes of keys, without reading the history of other keys.

use super::{Keyspace, NOT_DELETED};
use crate::request::KeyRange;
use crate::version::Position;
use std::collections::BTreeSet;

impl Keyspace {
    /// The first `count` revisions that changed `range`, starting at `from`, which must be after the compacted revision.
    /// Returns `None` if the range has more than `keys_max` keys.
    pub(crate) fn revisions_changing(
        &self,
        range: &KeyRange,
        from: i64,
        count: usize,
        keys_max: usize,
    ) -> Option<BTreeSet<i64>> {
        let keys = || {
            let keys = self.latest.seek(|latest| latest.order() < &range.key[..]);
            keys.take_while(|(latest, _)| range.contains(latest.order()))
        };
        if keys().nth(keys_max).is_some() {
            return None;
        }
        let (mut found, start) = (BTreeSet::new(), Position::first_of(from));
        // Returns `false` if the revision is too late to be among the first.
        let mut add = |revision: i64| {
            if (from..NOT_DELETED).contains(&revision) {
                found.insert(revision);
            }
            found.len() <= count || found.pop_last() != Some(revision)
        };
        for (latest, deleted_at) in keys() {
            let (latest, id) = (&latest.0, latest.0.key_id());
            add(*deleted_at);
            if latest.mod_revision() < from {
                continue;
            }
            add(latest.mod_revision());
            if let Some((_, deleted_at)) = self.older_before(latest, start) {
                add(deleted_at);
            }
            for ((owner, position), (_, deleted_at)) in self.older.seek(|it| *it < (id, start)) {
                if *owner != id || !add(position.revision) || !add(*deleted_at) {
                    break;
                }
            }
        }
        Some(found)
    }
}
