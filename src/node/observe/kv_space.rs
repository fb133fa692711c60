//! Describes the key-value store's NOSPACE alarm, full namespaces and full memory.

use synod_api::types::Condition;
use synod_etcd::Metrics;
use synod_wire::Token;

/// `/status` lists it among its alarms, where it is recognised by the word NOSPACE.
pub(crate) const FULL: &str = "the key-value store has reached its quota (NOSPACE) and refuses puts. Delete keys and compact, or \
    raise the quota with synod app quotas. Then run etcdctl alarm disarm";

/// `/status` lists it among its alarms, where it is recognised by the word `memory_full`.
pub(crate) fn memory_full(member: Token) -> String {
    format!(
        "the store fills the memory of node {member} (memory_full), so puts that do not fit are refused. Delete keys, \
         or restart that node with more memory"
    )
}

/// The cause has the count, so that each further namespace raises the alert again.
pub(crate) fn full_namespaces(kv: &Metrics) -> Option<Condition> {
    let count = kv.namespaces_no_space;
    let cause = format!("An application's namespace is full and refuses puts ({count} in all)");
    let action = "The application must delete files, or delete keys and disarm its alarm. Or the owner must raise the \
        quota with synod app admit or synod app quotas.";
    (count > 0).then(|| Condition::warning("kv_namespace_no_space", cause, action))
}
