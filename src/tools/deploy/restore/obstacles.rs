//! Decides from the nodes' disks and the backup's voters whether a restore can succeed. It does no I/O.

use anyhow::{Result, ensure};
use std::collections::{BTreeMap, BTreeSet};
use synod_api::types::{BackupCheck, Position};

/// The end of the log of each node in the deployment file. A node that has not reported one counts as empty.
pub(crate) type Logs = BTreeMap<u64, Position>;

/// `members` has the contract's active tokens. A node of an older release reports no voters and no term for `backup`.
pub(super) fn check(backup: &BackupCheck, logs: &Logs, members: &BTreeSet<u64>) -> Result<()> {
    for (node, end) in logs.iter().filter(|(_, end)| end.index > 0) {
        ensure!(
            end.index <= backup.index,
            "node {node} has a longer log than the backup, so nothing was restored. Repeat the command without \
             --restore, and use `synod recover` if no leader is elected (docs/cluster/recover.md)"
        );
        ensure!(
            backup.raft_term.is_none_or(|it| end.raft_term <= it),
            later_log(*node)
        );
    }
    // A log that ends where the backup does may be from an interrupted restore.
    let takers = logs
        .iter()
        .filter(|(_, end)| [0, backup.index].contains(&end.index));
    let takers = Vec::from_iter(takers.map(|(node, _)| node));
    ensure!(!takers.is_empty(), NO_EMPTY_DISK);
    for voters in &backup.voter_sets {
        let present = voters
            .iter()
            .filter(|it| logs.contains_key(it) || members.contains(it));
        ensure!(
            2 * present.count() > voters.len() && takers.iter().any(|it| voters.contains(it)),
            "the backup's voters are the nodes {voters:?}. The deployment file needs a majority of these numbers, \
             and one of them needs an empty disk"
        );
    }
    Ok(())
}

pub(crate) const NO_EMPTY_DISK: &str = "every node has a log, which a restore never replaces. If the backup is newer than \
    those logs, restore it onto empty disks, because `synod recover` would lose writes. Otherwise recover. Compare \
    `synod snapshot status` with `synod status` (docs/cluster/recover.md)";

pub(crate) fn later_log(node: u64) -> String {
    format!(
        "node {node} has a later log than the backup, and a recovery would choose that one. To go back to the backup, \
         give that node an empty disk, and repeat the command"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each log is a node, a Raft term and an index.
    fn refusal(logs: &[(u64, u64, u64)], members: &[u64]) -> String {
        let mut backup = BackupCheck::default();
        (backup.index, backup.raft_term, backup.voter_sets) = (10, Some(2), vec![vec![1, 2, 3]]);
        let logs = logs
            .iter()
            .map(|&(node, raft_term, index)| (node, Position { raft_term, index }));
        let checked = check(&backup, &logs.collect(), &members.iter().copied().collect());
        checked.err().map(|it| it.to_string()).unwrap_or_default()
    }

    #[test]
    fn a_restore_needs_an_empty_voter_a_majority_and_no_better_log() {
        assert_eq!(refusal(&[(1, 0, 0), (2, 2, 9)], &[]), "");
        assert_eq!(refusal(&[(1, 2, 10), (2, 1, 5)], &[]), "");
        assert_eq!(refusal(&[(1, 0, 0), (4, 0, 0)], &[3]), "");
        assert!(refusal(&[(1, 0, 0), (2, 2, 11)], &[]).contains("longer"));
        assert_eq!(refusal(&[(1, 0, 0), (2, 3, 5)], &[]), later_log(2));
        assert_eq!(refusal(&[(1, 1, 5), (2, 1, 5)], &[]), NO_EMPTY_DISK);
        assert!(refusal(&[(1, 0, 0), (4, 0, 0)], &[]).contains("voters"));
        assert!(refusal(&[(1, 1, 5), (2, 1, 5), (4, 0, 0)], &[]).contains("voters"));
    }
}
