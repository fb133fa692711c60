//! Estimates what a command adds to a store, before it enters the log.

use crate::leases::LEASE_BYTES;
use crate::machine::Kv;
use crate::request::{Command, ImportStep, Op, PutRequest, Txn};
use crate::version::VERSION_OVERHEAD_BYTES;

/// Looks up the length of a key's current value.
type ValueLen<'a> = &'a dyn Fn(&[u8]) -> usize;

impl Command {
    /// The bytes that this command may add, as the quota counts them. As in etcd, a transaction costs as much as its
    /// larger branch. `value_len` is called only for a put that keeps its value.
    pub fn growth_bytes(&self, value_len: ValueLen<'_>) -> u64 {
        match self {
            Self::Put(put) => put_bytes(put, value_len),
            Self::Txn(txn) => txn_bytes(txn, value_len),
            Self::Grant { .. } => LEASE_BYTES,
            Self::As(inner) => inner.1.growth_bytes(value_len),
            Self::Import { step, .. } => import_bytes(step),
            Self::Undo(step) => step
                .writes
                .iter()
                .map(|(_, put)| put_bytes(put, value_len))
                .sum(),
            Self::Auth(_)
            | Self::Delete(_)
            | Self::Compact { .. }
            | Self::Revoke { .. }
            | Self::KeepAlive { .. }
            | Self::SetAlarm { .. }
            | Self::SetMemberAlarm { .. }
            | Self::Expire
            | Self::ExpireLeases { .. }
            | Self::Sweep
            | Self::RenewLeases
            | Self::SetQuota { .. }
            | Self::KeepHistory(_)
            | Self::Defragment
            | Self::SignedRead(_) => 0,
        }
    }
}

impl Kv {
    /// The length of a key's value, or 0 if there is no such key.
    pub fn value_len(&self, key: &[u8]) -> usize {
        self.0.keyspace.get(key).map_or(0, |it| it.value().len())
    }
}

fn version_bytes(key: &[u8], value_len: usize) -> u64 {
    VERSION_OVERHEAD_BYTES + (key.len() + value_len) as u64
}

fn put_bytes(put: &PutRequest, value_len: ValueLen<'_>) -> u64 {
    match put.ignore_value {
        true => version_bytes(&put.key, value_len(&put.key)),
        false => version_bytes(&put.key, put.value.len()),
    }
}

fn txn_bytes(txn: &Txn, value_len: ValueLen<'_>) -> u64 {
    let op_bytes = |op: &Op| match op {
        Op::Put(put) => put_bytes(put, value_len),
        Op::Txn(nested) => txn_bytes(nested, value_len),
        Op::Range(_) | Op::Delete(_) => 0,
    };
    let branch_bytes = |ops: &[Op]| ops.iter().map(op_bytes).sum::<u64>();
    branch_bytes(&txn.success).max(branch_bytes(&txn.failure))
}

fn import_bytes(step: &ImportStep) -> u64 {
    match step {
        ImportStep::Load { kvs, .. } | ImportStep::Replay { kvs, .. } => {
            let puts = kvs.iter().filter(|it| it.version != 0);
            puts.map(|it| version_bytes(&it.key, it.value.len())).sum()
        }
        ImportStep::Leases(leases) => leases.len() as u64 * LEASE_BYTES,
        ImportStep::Open { .. }
        | ImportStep::Rebase { .. }
        | ImportStep::Finish
        | ImportStep::Abort => 0,
    }
}
