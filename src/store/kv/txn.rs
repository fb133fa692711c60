//! Puts, deletes and transactions. As in etcd, all conditions are evaluated before the first operation runs.

use crate::budget::Budget;
use crate::error::Error;
use crate::keyspace::{Keyspace, Writer};
use crate::leases::Leases;
use crate::range::range;
use crate::request::{Compare, CompareResult, CompareTarget, DeleteRequest, Op, PutRequest, Txn};
use crate::response::{DeleteResponse, OpResponse, PutResponse, TxnResponse};
use crate::version::{VERSION_OVERHEAD_BYTES, Version};

/// The way through a transaction that its conditions select.
pub(crate) struct Plan<'a> {
    txn: &'a Txn,
    /// Whether each transaction on the way succeeds, outermost first.
    outcomes: Vec<bool>,
    /// The reads, puts and deletes on the way.
    ops: Vec<&'a Op>,
}

impl<'a> Plan<'a> {
    pub(crate) fn new(
        keyspace: &Keyspace,
        txn: &'a Txn,
        budget: &mut Budget,
    ) -> Result<Self, Error> {
        let (outcomes, ops) = (Vec::new(), Vec::new());
        let mut plan = Self { txn, outcomes, ops };
        plan.follow(keyspace, txn, budget)?;
        Ok(plan)
    }

    fn follow(
        &mut self,
        keyspace: &Keyspace,
        txn: &'a Txn,
        budget: &mut Budget,
    ) -> Result<(), Error> {
        let mut succeeded = true;
        for compare in &txn.compare {
            succeeded = succeeded && holds(keyspace, compare, budget)?;
        }
        self.outcomes.push(succeeded);
        for op in branch(txn, succeeded) {
            budget.respond(0)?;
            match op {
                Op::Txn(nested) => self.follow(keyspace, nested, budget)?,
                _ => self.ops.push(op),
            }
        }
        Ok(())
    }

    pub(crate) fn puts(&self) -> impl Iterator<Item = &'a PutRequest> {
        self.ops.iter().filter_map(|op| match op {
            Op::Put(put) => Some(put),
            _ => None,
        })
    }

    fn check_reads(&self, keyspace: &Keyspace) -> Result<(), Error> {
        self.ops.iter().try_for_each(|op| match op {
            Op::Range(read) if read.revision != 0 => keyspace.check_readable(read.revision),
            _ => Ok(()),
        })
    }

    pub(crate) fn read(
        self,
        keyspace: &Keyspace,
        budget: &mut Budget,
    ) -> Result<TxnResponse, Error> {
        self.check_reads(keyspace)?;
        let results = self.ops.iter().map(|op| match op {
            Op::Range(read) => range(keyspace, read, budget).map(OpResponse::Range),
            _ => Err(Error::NotReadOnly),
        });
        let results = results.collect::<Result<_, _>>()?;
        Ok(self.respond(keyspace, results))
    }

    /// Runs all operations or none.
    pub(crate) fn write(
        self,
        keyspace: &mut Keyspace,
        leases: &Leases,
        budget: &mut Budget,
    ) -> Result<TxnResponse, Error> {
        for put in self.puts() {
            if (put.ignore_value || put.ignore_lease) && keyspace.get(&put.key).is_none() {
                return Err(Error::KeyNotFound);
            }
            check_lease(leases, put)?;
        }
        self.check_reads(keyspace)?;
        // An operation fails before it changes anything, so only a failure after an earlier write needs undoing.
        let mut followed = self.ops.iter().rev().skip(1);
        let may_undo = followed.any(|op| !matches!(op, Op::Range(_)));
        let original = may_undo.then(|| keyspace.clone());
        let mut writer = keyspace.writer();
        let results = self.ops.iter().map(|op| match op {
            Op::Range(read) => range(writer.keyspace(), read, budget).map(OpResponse::Range),
            Op::Put(request) => put(&mut writer, request, budget).map(OpResponse::Put),
            Op::Delete(request) => delete(&mut writer, request, budget).map(OpResponse::Delete),
            Op::Txn(_) => unreachable!("a plan has no nested transactions"),
        });
        let results: Result<_, _> = results.collect();
        if let (Err(_), Some(original)) = (&results, original) {
            *keyspace = original;
        }
        Ok(self.respond(keyspace, results?))
    }

    fn respond(self, keyspace: &Keyspace, results: Vec<OpResponse>) -> TxnResponse {
        let (mut outcomes, mut results) = (self.outcomes.into_iter(), results.into_iter());
        TxnResponse {
            revision: keyspace.revision(),
            ..nest(self.txn, &mut outcomes, &mut results)
        }
    }
}

fn branch(txn: &Txn, succeeded: bool) -> &[Op] {
    match succeeded {
        true => &txn.success,
        false => &txn.failure,
    }
}

/// Gives the results of a plan the shape of its transaction.
fn nest(
    txn: &Txn,
    outcomes: &mut impl Iterator<Item = bool>,
    results: &mut impl Iterator<Item = OpResponse>,
) -> TxnResponse {
    let succeeded = outcomes.next().expect("each transaction has an outcome");
    let responses = branch(txn, succeeded).iter().map(|op| match op {
        Op::Txn(nested) => OpResponse::Txn(nest(nested, outcomes, results)),
        _ => results.next().expect("each operation has a result"),
    });
    TxnResponse {
        revision: 0,
        succeeded,
        responses: responses.collect(),
    }
}

fn holds(keyspace: &Keyspace, compare: &Compare, budget: &mut Budget) -> Result<bool, Error> {
    let mut all = None;
    keyspace.scan(&compare.range, keyspace.revision(), budget, |version| {
        all = Some(all.unwrap_or(true) && holds_for(compare, Some(version)));
    })?;
    Ok(all.unwrap_or_else(|| holds_for(compare, None)))
}

fn holds_for(compare: &Compare, version: Option<&Version>) -> bool {
    let ordering = match &compare.target {
        CompareTarget::Version(operand) => version.map_or(0, Version::version).cmp(operand),
        CompareTarget::Create(operand) => version.map_or(0, Version::create_revision).cmp(operand),
        CompareTarget::Mod(operand) => version.map_or(0, Version::mod_revision).cmp(operand),
        CompareTarget::Lease(operand) => version.map_or(0, Version::lease).cmp(operand),
        CompareTarget::Value(operand) => match version {
            Some(version) => version.value().cmp(&operand[..]),
            None => return false,
        },
    };
    match compare.result {
        CompareResult::Equal => ordering.is_eq(),
        CompareResult::Greater => ordering.is_gt(),
        CompareResult::Less => ordering.is_lt(),
        CompareResult::NotEqual => ordering.is_ne(),
    }
}

/// Whether any branch has a put.
pub(crate) fn may_put(txn: &Txn) -> bool {
    txn.ops().any(|op| match op {
        Op::Put(_) => true,
        Op::Range(_) | Op::Delete(_) => false,
        Op::Txn(nested) => may_put(nested),
    })
}

/// What the quota will charge for a put.
pub(crate) fn put_cost_bytes(keyspace: &Keyspace, put: &PutRequest) -> u64 {
    let kept = put.ignore_value.then(|| keyspace.get(&put.key)).flatten();
    let value = kept.map_or(&put.value[..], Version::value);
    VERSION_OVERHEAD_BYTES + (put.key.len() + value.len()) as u64
}

pub(crate) fn check_lease(leases: &Leases, put: &PutRequest) -> Result<(), Error> {
    match put.lease == 0 || leases.get(put.lease).is_some() {
        true => Ok(()),
        false => Err(Error::LeaseNotFound),
    }
}

pub(crate) fn put(
    writer: &mut Writer,
    request: &PutRequest,
    budget: &mut Budget,
) -> Result<PutResponse, Error> {
    let keeps = request.ignore_value || request.ignore_lease;
    let previous = (keeps || request.prev_kv).then(|| writer.keyspace().get(&request.key).cloned());
    let previous = previous.flatten();
    if keeps && previous.is_none() {
        return Err(Error::KeyNotFound);
    }
    let previous_if = |wanted: bool| previous.as_ref().filter(|_| wanted);
    let returned = previous_if(request.prev_kv);
    if let Some(version) = returned {
        budget.respond(version.data_bytes())?;
    }
    let value = previous_if(request.ignore_value).map_or(&request.value[..], Version::value);
    let lease = previous_if(request.ignore_lease).map_or(request.lease, Version::lease);
    writer.put(&request.key, value, lease);
    Ok(PutResponse {
        revision: writer.keyspace().revision(),
        prev_kv: returned.map(Version::to_key_value),
    })
}

pub(crate) fn delete(
    writer: &mut Writer,
    request: &DeleteRequest,
    budget: &mut Budget,
) -> Result<DeleteResponse, Error> {
    let (keyspace, mut versions) = (writer.keyspace(), Vec::new());
    keyspace.scan(&request.range, keyspace.revision(), budget, |version| {
        versions.push(version.clone());
    })?;
    let returned = match request.prev_kv {
        true => &versions[..],
        false => &[],
    };
    for version in returned {
        budget.respond(version.data_bytes())?;
    }
    writer.delete_range(&versions);
    Ok(DeleteResponse {
        revision: writer.keyspace().revision(),
        deleted: versions.len() as i64,
        prev_kvs: returned.iter().map(Version::to_key_value).collect(),
    })
}
