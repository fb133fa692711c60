//! A store's users, roles and permissions, and the changes that make one store's equal to another's.

use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use synod_etcd::pb::{self, PermissionType};

/// The role that may do everything, whatever its permissions say.
pub(super) const ROOT: &str = "root";

/// etcd's `permType` for each `key` and `range_end`.
pub(super) type Role = BTreeMap<(Bytes, Bytes), i32>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Rights {
    pub is_enforced: bool,
    /// The roles of each user.
    pub users: BTreeMap<String, BTreeSet<String>>,
    pub roles: BTreeMap<String, Role>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Change {
    DeleteUser(String),
    RevokeRole {
        user: String,
        role: String,
    },
    DeleteRole(String),
    Revoke {
        role: String,
        range: (Bytes, Bytes),
    },
    AddRole(String),
    Grant {
        role: String,
        range: (Bytes, Bytes),
        kind: i32,
    },
    AddUser(String),
    GrantRole {
        user: String,
        role: String,
    },
}

/// etcd can hold a range twice, a range without keys, and an empty first key. Synod accepts none of these.
pub(super) fn role(name: &str, permissions: Vec<pb::Permission>) -> Role {
    let mut role = Role::new();
    for permission in permissions.into_iter().filter(|_| name != ROOT) {
        let (kind, end) = (permission.perm_type, permission.range_end);
        let key = match permission.key.is_empty() {
            true if end.is_empty() => continue,
            true => Bytes::from_static(&[0]),
            false => permission.key,
        };
        let has_keys = end.is_empty() || end[..] == [0] || key < end;
        if has_keys && PermissionType::from_number(kind).is_some() {
            let known = role.entry((key, end)).or_insert(kind);
            if *known != kind {
                *known = PermissionType::ReadWrite as i32;
            }
        }
    }
    role
}

impl Rights {
    pub(crate) fn is_root(&self, user: &str) -> bool {
        self.users.get(user).is_some_and(|it| it.contains(ROOT))
    }

    /// The changes that give the users of `wanted` exactly its rights. Other users and roles are deleted only if
    /// `copied` has them. Whatever takes a right away comes first.
    pub(crate) fn changes_to(&self, wanted: &Self, copied: &Self) -> Vec<Change> {
        let mut changes = Vec::new();
        for (user, roles) in &self.users {
            match wanted.users.get(user) {
                Some(kept) => {
                    changes.extend(roles.difference(kept).map(|role| Change::RevokeRole {
                        user: user.clone(),
                        role: role.clone(),
                    }))
                }
                None if copied.users.contains_key(user) => {
                    changes.push(Change::DeleteUser(user.clone()))
                }
                None => {}
            }
        }
        for (role, permissions) in &self.roles {
            match wanted.roles.get(role) {
                Some(kept) => {
                    let lost = permissions
                        .iter()
                        .filter(|(range, kind)| kept.get(*range) != Some(*kind));
                    changes.extend(lost.map(|(range, _)| Change::Revoke {
                        role: role.clone(),
                        range: range.clone(),
                    }));
                }
                None if role != ROOT && copied.roles.contains_key(role) => {
                    changes.push(Change::DeleteRole(role.clone()))
                }
                None => {}
            }
        }
        changes.extend(self.additions_to(wanted));
        changes
    }

    fn additions_to(&self, wanted: &Self) -> Vec<Change> {
        let mut changes = Vec::new();
        for (role, permissions) in &wanted.roles {
            let known = self.roles.get(role);
            changes.extend(known.is_none().then(|| Change::AddRole(role.clone())));
            let new = permissions
                .iter()
                .filter(|(range, kind)| known.and_then(|it| it.get(*range)) != Some(*kind));
            changes.extend(new.map(|(range, kind)| Change::Grant {
                role: role.clone(),
                range: range.clone(),
                kind: *kind,
            }));
        }
        for (user, roles) in &wanted.users {
            let known = self.users.get(user);
            changes.extend(known.is_none().then(|| Change::AddUser(user.clone())));
            let new = roles
                .iter()
                .filter(|role| known.is_none_or(|it| !it.contains(*role)));
            changes.extend(new.map(|role| Change::GrantRole {
                user: user.clone(),
                role: role.clone(),
            }));
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const READ: i32 = PermissionType::Read as i32;
    const WRITE: i32 = PermissionType::Write as i32;
    const BOTH: i32 = PermissionType::ReadWrite as i32;

    fn range(key: &'static str, end: &'static str) -> (Bytes, Bytes) {
        (key.into(), end.into())
    }

    /// Each role has one permission, for the key `k`.
    fn rights(users: &[(&str, &str)], roles: &[(&str, i32)]) -> Rights {
        let user = |(name, role): &(&str, &str)| (name.to_string(), [role.to_string()].into());
        let role =
            |(name, kind): &(&str, i32)| (name.to_string(), [(range("k", ""), *kind)].into());
        Rights {
            is_enforced: true,
            users: users.iter().map(user).collect(),
            roles: roles.iter().map(role).collect(),
        }
    }

    #[test]
    fn odd_permissions_keep_their_meaning() {
        let given = [
            ("a", "b", READ),
            ("a", "b", WRITE),
            ("", "\0", READ),
            ("", "", BOTH),
            ("z", "a", BOTH),
            ("k", "", 7),
        ];
        let given = Vec::from(given.map(|(key, end, perm_type)| pb::Permission {
            perm_type,
            key: key.into(),
            range_end: end.into(),
        }));
        assert_eq!(role(ROOT, given.clone()), Role::new());
        let expected = [(range("\0", "\0"), READ), (range("a", "b"), BOTH)];
        assert_eq!(role("any", given), Role::from(expected));
    }

    #[test]
    fn rights_are_taken_before_they_are_given_and_only_copies_are_deleted() {
        let copied = rights(
            &[("gone", "old"), ("shop", "old")],
            &[("old", BOTH), ("kept", BOTH)],
        );
        let mut present = copied.clone();
        present.users.insert("own".into(), BTreeSet::new());
        present.roles.insert("own".into(), Role::new());
        let wanted = rights(&[("new", "kept"), ("shop", "kept")], &[("kept", READ)]);
        let grant = |user: &str| Change::GrantRole {
            user: user.into(),
            role: "kept".into(),
        };
        assert_eq!(
            present.changes_to(&wanted, &copied),
            [
                Change::DeleteUser("gone".into()),
                Change::RevokeRole {
                    user: "shop".into(),
                    role: "old".into()
                },
                Change::Revoke {
                    role: "kept".into(),
                    range: range("k", "")
                },
                Change::DeleteRole("old".into()),
                Change::Grant {
                    role: "kept".into(),
                    range: range("k", ""),
                    kind: READ
                },
                Change::AddUser("new".into()),
                grant("new"),
                grant("shop"),
            ]
        );
        assert_eq!(wanted.changes_to(&wanted, &copied), []);
    }
}
