//! Which permissions each request needs. Whatever is not listed here needs the role `root`.

use crate::auth::{Auth, End, Right, Role};
use crate::check::{check_key, check_txn};
use crate::error::{AuthError, Error};
use crate::keyspace::Keyspace;
use crate::request::auth::Identity;
use crate::request::{Command, DeleteRequest, KeyRange, Op, PutRequest, Txn};
use std::collections::BTreeSet;

const DENIED: Error = Error::Auth(AuthError::PermissionDenied);

/// What a caller wants to do.
#[derive(Clone, Copy)]
#[non_exhaustive]
pub enum Action<'a> {
    /// Something that every user may do.
    AsUser,
    /// Something that needs the role `root`.
    AsRoot,
    /// Read or watch keys, at any revision.
    Read(&'a KeyRange),
    /// Run a transaction. Both branches count, or a refusal would reveal the result of the conditions.
    Txn(&'a Txn),
    /// See the keys of a lease.
    ReadLease(i64),
    /// Run a command.
    Command(&'a Command),
}

pub(crate) fn check(
    auth: &Auth,
    keyspace: &Keyspace,
    caller: &Identity,
    action: Action,
) -> Result<(), Error> {
    let checked = match auth.limiting_roles(caller) {
        Ok(None) => Ok(()),
        Ok(Some(roles)) => Rights {
            roles,
            keyspace,
            writable_leases: BTreeSet::new(),
        }
        .action(action),
        Err(why) => Err(why.into()),
    };
    // etcd reports an invalid request first.
    checked.or_else(|why| match action {
        Action::Read(range) => check_key(&range.key).and(Err(why)),
        Action::Txn(txn) => check_txn(txn).and(Err(why)),
        _ => Err(why),
    })
}

/// The rights of a caller who is not root.
struct Rights<'a> {
    roles: Vec<&'a Role>,
    keyspace: &'a Keyspace,
    /// Those that an earlier put of the request has checked.
    writable_leases: BTreeSet<i64>,
}

impl Rights<'_> {
    fn action(&mut self, action: Action) -> Result<(), Error> {
        match action {
            Action::AsUser | Action::Command(Command::Grant { .. }) => Ok(()),
            Action::Read(range) => self.range(Right::Read, range),
            Action::Txn(txn) | Action::Command(Command::Txn(txn)) => self.txn(txn),
            Action::ReadLease(id) => self.lease(Right::Read, id),
            Action::Command(Command::Put(put)) => self.put(put),
            Action::Command(Command::Delete(delete)) => self.delete(delete),
            Action::Command(Command::Revoke { id } | Command::KeepAlive { id }) => {
                self.lease(Right::Write, *id)
            }
            Action::AsRoot | Action::Command(_) => Err(DENIED),
        }
    }

    fn txn(&mut self, txn: &Txn) -> Result<(), Error> {
        for compare in &txn.compare {
            self.range(Right::Read, &compare.range)?;
        }
        txn.ops().try_for_each(|op| match op {
            Op::Range(read) => self.range(Right::Read, &read.range),
            Op::Put(put) => self.put(put),
            Op::Delete(delete) => self.delete(delete),
            Op::Txn(nested) => self.txn(nested),
        })
    }

    fn put(&mut self, put: &PutRequest) -> Result<(), Error> {
        self.reach(Right::Write, &put.key)?;
        if put.prev_kv {
            self.reach(Right::Read, &put.key)?;
        }
        // A foreign key on a lease would keep its holder from renewing and revoking it.
        if put.lease != 0 && self.writable_leases.insert(put.lease) {
            self.lease(Right::Write, put.lease)?;
        }
        Ok(())
    }

    fn delete(&self, delete: &DeleteRequest) -> Result<(), Error> {
        if delete.prev_kv {
            self.range(Right::Read, &delete.range)?;
        }
        self.range(Right::Write, &delete.range)
    }

    /// Several permissions, of several roles, may cover a range together.
    fn range(&self, right: Right, range: &KeyRange) -> Result<(), Error> {
        let mut key = &range.key;
        loop {
            match self.reach(right, key)? {
                End::Before(next) if range.contains(next) => key = next,
                End::Before(_) | End::Unbounded => return Ok(()),
            }
        }
    }

    /// It visits one key for each permission, however many keys the lease has.
    fn lease(&self, right: Right, id: i64) -> Result<(), Error> {
        let mut from: &[u8] = &[];
        while let Some(key) = self.keyspace.first_leased_key(id, from) {
            match self.reach(right, key)? {
                End::Before(next) => from = next,
                End::Unbounded => break,
            }
        }
        Ok(())
    }

    /// The caller has the right from `key` up to the returned end.
    fn reach(&self, right: Right, key: &[u8]) -> Result<&End, Error> {
        self.roles
            .iter()
            .filter_map(|role| role.reach(right, key))
            .max()
            .ok_or(DENIED)
    }
}
