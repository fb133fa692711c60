//! The checks that need no state. They run in etcd's order, so a request with several faults gets the same error.

use crate::error::Error;
use crate::nesting::TXN_DEPTH_MAX;
use crate::request::auth::check_name;
use crate::request::{Command, KeyRange, Op, PutRequest, Txn};
use std::collections::BTreeSet;

/// The largest encoded command.
pub const REQUEST_BYTES_MAX: usize = 3 << 19;
/// The most conditions of a transaction, and the most operations of a branch. A nested transaction gets what the
/// longest list of its parent leaves over.
pub const TXN_OPS_MAX: usize = 128;
/// The most conditions and operations of a transaction and all its nested ones together.
const TXN_ITEMS_MAX: usize = 4_096;
/// The numbers of an undo's step come on top of the limit, so that the largest value can be written back.
const UNDO_OVERHEAD_BYTES: usize = 48;

impl Command {
    /// Refuses a command that is invalid in any state. Applying it would give the same error.
    pub fn check(&self) -> Result<(), Error> {
        self.check_fields()?;
        self.check_size()
    }

    pub(crate) fn check_fields(&self) -> Result<(), Error> {
        match self {
            Self::Put(put) => check_put(put),
            Self::Delete(delete) => check_key(&delete.range.key),
            Self::Txn(txn) => check_txn(txn),
            _ => Ok(()),
        }
    }

    /// The limits without which a command must not enter the log.
    pub(crate) fn check_limits(&self) -> Result<(), Error> {
        if let Self::As(request) = self {
            check_name(request.0.name())?;
            return match &request.1 {
                Self::As(_) => Err(Error::TooDeep),
                command => command.check_limits(),
            };
        }
        if let Self::Txn(txn) = self {
            count_items(txn, 1)?;
        }
        self.check_size()
    }

    fn check_size(&self) -> Result<(), Error> {
        match postcard::serialize_with_flavor(self, postcard::ser_flavors::Size::default()) {
            Ok(0..=REQUEST_BYTES_MAX) => Ok(()),
            Ok(len)
                if matches!(self, Self::Undo(_))
                    && len <= REQUEST_BYTES_MAX + UNDO_OVERHEAD_BYTES =>
            {
                Ok(())
            }
            _ => Err(Error::RequestTooLarge),
        }
    }
}

pub(crate) fn check_key(key: &[u8]) -> Result<(), Error> {
    match key.is_empty() {
        true => Err(Error::EmptyKey),
        false => Ok(()),
    }
}

fn check_put(put: &PutRequest) -> Result<(), Error> {
    check_key(&put.key)?;
    if put.ignore_value && !put.value.is_empty() {
        return Err(Error::ValueProvided);
    }
    if put.ignore_lease && put.lease != 0 {
        return Err(Error::LeaseProvided);
    }
    Ok(())
}

pub(crate) fn check_txn(txn: &Txn) -> Result<(), Error> {
    count_items(txn, 1)?;
    check_ops(txn, TXN_OPS_MAX)?;
    for branch in [&txn.success, &txn.failure] {
        if !matches!(branch[..], [] | [Op::Range(_) | Op::Put(_) | Op::Delete(_)]) {
            Writes::of(branch)?;
        }
    }
    Ok(())
}

fn count_items(txn: &Txn, depth: usize) -> Result<usize, Error> {
    if depth > TXN_DEPTH_MAX {
        return Err(Error::TooDeep);
    }
    let mut items = txn.compare.len() + txn.success.len() + txn.failure.len();
    for op in txn.ops() {
        if let Op::Txn(nested) = op {
            items += count_items(nested, depth + 1)?;
        }
    }
    match items {
        0..=TXN_ITEMS_MAX => Ok(items),
        _ => Err(Error::TooManyOps),
    }
}

fn check_ops(txn: &Txn, allowed: usize) -> Result<(), Error> {
    let longest = txn.success.len().max(txn.failure.len());
    let left = allowed.checked_sub(longest.max(txn.compare.len()));
    let left = left.ok_or(Error::TooManyOps)?;
    for compare in &txn.compare {
        check_key(&compare.range.key)?;
    }
    txn.ops().try_for_each(|op| match op {
        Op::Range(read) => check_key(&read.range.key),
        Op::Put(put) => check_put(put),
        Op::Delete(delete) => check_key(&delete.range.key),
        Op::Txn(nested) => check_ops(nested, left),
    })
}

/// The keys that a branch may put and the ranges that it may delete.
///
/// etcd misses two overlaps, and so does this check: a delete whose range has no end, and a nested delete that follows
/// a nested put. One revision can therefore delete a key twice, but can put it only once.
#[derive(Default)]
struct Writes<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: Vec<&'a KeyRange>,
}

impl<'a> Writes<'a> {
    fn of(branch: &'a [Op]) -> Result<Self, Error> {
        let mut writes = Self::default();
        let mut own_puts = BTreeSet::new();
        for op in branch {
            match op {
                Op::Delete(delete) if delete.range.end[..] != [0] => {
                    writes.deletes.push(&delete.range);
                }
                Op::Put(put) if !own_puts.insert(&put.key[..]) => return Err(Error::DuplicateKey),
                _ => {}
            }
        }
        for op in branch {
            if let Op::Txn(nested) = op {
                // Only one of the two branches runs, so they may overlap each other.
                let (mut success, failure) =
                    (Self::of(&nested.success)?, Self::of(&nested.failure)?);
                success.puts.extend(failure.puts);
                writes.add_puts(success.puts)?;
                writes.deletes.extend(success.deletes);
                writes.deletes.extend(failure.deletes);
            }
        }
        writes.add_puts(own_puts)?;
        Ok(writes)
    }

    fn add_puts(&mut self, puts: BTreeSet<&'a [u8]>) -> Result<(), Error> {
        let mut deletes = self.deletes.iter().filter_map(|range| range.bounds());
        if deletes.any(|bounds| puts.range::<[u8], _>(bounds).next().is_some())
            || !puts.is_disjoint(&self.puts)
        {
            return Err(Error::DuplicateKey);
        }
        self.puts.extend(puts);
        Ok(())
    }
}
