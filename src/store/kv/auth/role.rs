//! A role's permissions, and an index that finds those of a key in O(log n).

use crate::error::AuthError;
use crate::request::KeyRange;
use crate::request::auth::Permission;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy)]
pub(crate) enum Right {
    Read,
    Write,
}

/// The exclusive end of an interval.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum End {
    Before(Bytes),
    Unbounded,
}

impl End {
    fn of(range: &KeyRange) -> Self {
        match range.end[..] {
            [] => Self::Before([&range.key[..], &[0]].concat().into()),
            [0] => Self::Unbounded,
            _ => Self::Before(range.end.clone()),
        }
    }

    fn is_after(&self, key: &[u8]) -> bool {
        match self {
            Self::Before(end) => key < &end[..],
            Self::Unbounded => true,
        }
    }
}

/// Only the permissions are stored.
#[derive(Clone, Default, Deserialize)]
#[serde(from = "Vec<(KeyRange, Permission)>")]
pub(crate) struct Role {
    permissions: Vec<(KeyRange, Permission)>,
    /// For each [`Right`], disjoint intervals in order.
    intervals: [Vec<(Bytes, End)>; 2],
}

impl Serialize for Role {
    fn serialize<S: serde::Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        self.permissions.serialize(out)
    }
}

impl From<Vec<(KeyRange, Permission)>> for Role {
    fn from(mut permissions: Vec<(KeyRange, Permission)>) -> Self {
        permissions.sort_by(|a, b| a.0.key.cmp(&b.0.key));
        let intervals = [Permission::Read, Permission::Write].map(|wanted| {
            let mut merged: Vec<(Bytes, End)> = Vec::new();
            for (range, _) in permissions
                .iter()
                .filter(|it| [wanted, Permission::ReadWrite].contains(&it.1))
            {
                match merged.last_mut() {
                    Some((_, end)) if end.is_after(&range.key) => {
                        *end = End::of(range).max(end.clone())
                    }
                    _ => merged.push((range.key.clone(), End::of(range))),
                }
            }
            merged
        });
        Self {
            permissions,
            intervals,
        }
    }
}

impl Role {
    pub(super) fn permissions(&self) -> &[(KeyRange, Permission)] {
        &self.permissions
    }

    pub(super) fn grant(&mut self, range: &KeyRange, permission: Permission) {
        let mut all = std::mem::take(&mut self.permissions);
        match all.iter_mut().find(|it| it.0 == *range) {
            Some(found) => found.1 = permission,
            // A slice would keep the whole request in memory.
            None => all.push((
                KeyRange::new(range.key.to_vec(), range.end.to_vec()),
                permission,
            )),
        }
        *self = all.into();
    }

    pub(super) fn revoke(&mut self, range: &KeyRange) -> Result<(), AuthError> {
        let found = self.permissions.iter().position(|it| it.0 == *range);
        self.permissions
            .remove(found.ok_or(AuthError::PermissionNotGranted)?);
        *self = std::mem::take(&mut self.permissions).into();
        Ok(())
    }

    /// The end of the interval that gives this right to `key`.
    pub(crate) fn reach(&self, right: Right, key: &[u8]) -> Option<&End> {
        let intervals = &self.intervals[right as usize];
        let (_, end) = intervals[..intervals.partition_point(|it| &it.0[..] <= key)].last()?;
        end.is_after(key).then_some(end)
    }
}
