//! Asks several voters about what no checkpoint signs, for a client that must survive a compromised node.
//!
//! The witnesses are the signers of a new answer. Their logs contain all that this client has been told, and at most one
//! of them lies.

use super::{NODE_WAIT, Volume, VolumeAnchor};
use crate::counter::History;
use crate::error::Error;
use crate::transport::Node;
use futures_util::stream::{FuturesUnordered, StreamExt};
use hyper::body::Bytes;
use hyper::{Method, Request};
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use synod_proof::volume::{Anchor, BODY_BYTES_MAX};
use synod_receipt::Signer;
use tokio::time::{Instant, timeout_at};

#[derive(Debug, PartialEq, Eq, serde::Deserialize)]
pub(super) struct BackupPositions {
    pub now: (u64, u64),
    pub complete_to: (u64, u64),
    pub retained: Vec<(u64, u64)>,
}

impl Volume {
    /// Whether the policy lets answers survive a compromised node, so that one node's word must not count either.
    pub fn needs_witnesses(&self) -> bool {
        let config = self.client.parts().0;
        config.survive_compromised_node || config.signer_quorum.is_some_and(|it| it >= 3)
    }

    /// Makes later answers count only with the signatures of the contract's present voters. Hosts can keep replaced
    /// voters running, and after a cold start those can still sign a fork.
    pub async fn refresh_voters(&self) -> Result<(), Error> {
        match self.client.parts().1.follower() {
            Some(follower) if self.needs_witnesses() => follower.read_again().await.map(drop),
            Some(_) | None => Ok(()),
        }
    }

    pub(super) async fn witnessed_anchor(
        &self,
        path: &str,
        index: u64,
    ) -> Result<Option<VolumeAnchor>, Error> {
        let (reading, signers) = self.read_with_signers().await?;
        let agreed = |answers: &[Option<Anchor>]| agreed_anchor(answers, reading.history);
        let is_covered =
            |answers: &[_]| agreed(answers).is_some_and(|it| it.is_none_or(|it| it.size >= index));
        let answers = self
            .ask_signers(&signers, (Method::POST, path), is_covered)
            .await;
        agreed(&answers).ok_or_else(|| {
            Error::Unavailable("fewer than two of the signers agree on the anchor".to_owned())
        })
    }

    pub(super) async fn witnessed_backups(
        &self,
        path: &str,
    ) -> Result<Option<BackupPositions>, Error> {
        let (_, signers) = self.read_with_signers().await?;
        let is_enough = |answers: &[Option<BackupPositions>]| answers.iter().flatten().count() >= 3;
        let answers = self
            .ask_signers(&signers, (Method::GET, path), is_enough)
            .await;
        Ok(agreed_backups(answers.into_iter().flatten().collect()))
    }

    /// At most one answer from each signer's processor.
    async fn ask_signers<T: DeserializeOwned>(
        &self,
        signers: &[Signer],
        (method, path): (Method, &str),
        is_enough: impl Fn(&[T]) -> bool,
    ) -> Vec<T> {
        let transport = self.client.parts().1;
        let mut missing = BTreeMap::from_iter(
            signers
                .iter()
                .filter_map(|it| Some((&it.verdict.platform()?.ppid_hash, it))),
        );
        let method = &method;
        let ask = |node: Arc<Node>| async move {
            let channel = transport.channel(&node).await.ok()?;
            let signer = signers.iter().find(|it| it.token == channel.token())?;
            channel.leads_to(signer).await.ok()?.then_some(())?;
            let request = Request::builder()
                .method(method)
                .uri(path)
                .body(Bytes::new());
            let (status, body) = channel.exchange(request.ok()?, BODY_BYTES_MAX).await.ok()?;
            let answer = serde_json::from_slice(&body)
                .ok()
                .filter(|_| status.is_success())?;
            Some((&signer.verdict.platform()?.ppid_hash, answer))
        };
        let mut asking = FuturesUnordered::from_iter(transport.nodes().into_iter().map(ask));
        let (mut answers, deadline) = (Vec::new(), Instant::now() + 3 * NODE_WAIT);
        while !missing.is_empty()
            && !is_enough(&answers)
            && let Ok(Some(answer)) = timeout_at(deadline, asking.next()).await
        {
            answers.extend(
                answer
                    .filter(|it| missing.remove(it.0).is_some())
                    .map(|it| it.1),
            );
        }
        answers
    }
}

/// What two witnesses say: how far this history is anchored, or that the cluster has no anchors.
fn agreed_anchor(answers: &[Option<Anchor>], history: History) -> Option<Option<VolumeAnchor>> {
    let size = |it: &Anchor| {
        let is_same = (it.log_id, it.recovery_term, it.cold_starts)
            == (history.log_id, history.recovery_term, history.cold_starts);
        if is_same { it.size } else { 0 }
    };
    let mut sizes = Vec::from_iter(answers.iter().flatten().map(size));
    sizes.sort_unstable();
    match sizes[..] {
        [.., size, _] => Some(Some(VolumeAnchor { size, history })),
        _ => (answers.len() - sizes.len() >= 2).then_some(None),
    }
}

/// Keeps whatever any witness needs. Both a low and a high `now` could cost a backup its files, so it takes the median.
fn agreed_backups(mut answers: Vec<BackupPositions>) -> Option<BackupPositions> {
    answers.sort_by_key(|it| it.now);
    let now = answers.get(1).filter(|_| answers.len() >= 3)?.now;
    let retained = BTreeSet::from_iter(answers.iter().flat_map(|it| &it.retained));
    Some(BackupPositions {
        now,
        complete_to: answers.iter().map(|it| it.complete_to).min()?,
        retained: retained.into_iter().rev().copied().collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_wire::{Hash, Term};

    #[test]
    fn one_witness_can_neither_invent_an_anchor_nor_deny_that_there_are_any() {
        let history = History {
            log_id: Hash::ZERO,
            recovery_term: Term(0),
            cold_starts: 1,
        };
        let at = |size, cold_starts| {
            Some(Anchor {
                size,
                log_id: Hash::ZERO,
                recovery_term: Term(0),
                cold_starts,
            })
        };
        let size = |answers: &[_]| agreed_anchor(answers, history).map(|it| it.map(|it| it.size));
        assert_eq!(size(&[at(99, 1)]), None);
        assert_eq!(size(&[None, at(5, 1)]), None);
        assert_eq!(size(&[at(99, 1), at(5, 1), at(4, 1)]), Some(Some(5)));
        assert_eq!(size(&[at(99, 1), at(99, 2)]), Some(Some(0)));
        assert_eq!(size(&[None, at(5, 1), at(5, 1)]), Some(Some(5)));
        assert_eq!(size(&[None, at(99, 1), None]), Some(None));
    }

    #[test]
    fn one_witness_can_neither_hide_a_backup_nor_move_the_present() {
        let listing = |now, retained: &[u64]| BackupPositions {
            now: (1, now),
            complete_to: (1, now),
            retained: retained.iter().map(|it| (1, *it)).collect(),
        };
        let with =
            |lie| agreed_backups(vec![listing(20, &[9, 3]), lie, listing(21, &[9, 3])]).unwrap();
        let (ahead, behind) = (with(listing(999, &[])), with(listing(0, &[5])));
        assert_eq!((ahead.now, ahead.complete_to), ((1, 21), (1, 20)));
        assert_eq!(ahead.retained, [(1, 9), (1, 3)]);
        assert_eq!((behind.now, behind.retained.len()), ((1, 20), 3));
        assert_eq!(
            agreed_backups(vec![listing(20, &[3]), listing(20, &[])]),
            None
        );
    }
}
