//! A follower rejects a `Members` entry until it has seen that membership on the chain, and with it every later entry.
//! So the leader first asks who could check it. A follower without the chain then delays only that entry.

use super::membership::matched;
use super::{Inner, Log};
use crate::fencing::{FenceState, MemberListAt, Refusal};
use crate::format::rpc::{Response, Rest, Rpc, decode};
use crate::format::types::log_index;
use crate::util::lock;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use openraft::async_runtime::watch::WatchReceiver as _;
use std::collections::BTreeSet;
use std::time::Duration;
use synod_wire::{Hash, Token};
use tokio::time::{sleep, timeout};

const ASK_AGAIN: Duration = Duration::from_millis(50);

impl Log {
    /// Whether a majority of the voters that this leader counts has caught up and has read the chain up to this
    /// membership, in time.
    pub fn majority_can_check(
        &self,
        named: MemberListAt,
        deadline: Duration,
    ) -> BoxFuture<'_, bool> {
        let ask_all = async move {
            let (log, status) = (&*self.0, self.status());
            let others = status.needed.iter().filter(|it| **it != log.token);
            let asks = others.map(|it| log.until_it_can_check(*it, named, status.committed));
            let (mut answers, mut ready) = (
                FuturesUnordered::from_iter(asks),
                BTreeSet::from([log.token]),
            );
            while status
                .electorate
                .iter()
                .any(|set| 2 * set.intersection(&ready).count() <= set.len())
            {
                ready.insert(answers.next().await?);
            }
            Some(())
        };
        Box::pin(async move {
            // A reorganisation or a hand-over may have begun meanwhile.
            let is_wanted = |fence: &FenceState| fence.confirms(&named) && !fence.pen_down;
            timeout(deadline, ask_all).await == Ok(Some(())) && self.0.out.fence.read(is_wanted)
        })
    }
}

impl Inner {
    /// A voter that lacks committed entries may need a snapshot first, so it could not help to commit this one soon.
    async fn until_it_can_check(&self, peer: Token, named: MemberListAt, committed: u64) -> Token {
        let stored = || log_index(matched(&self.raft.metrics().borrow_watched(), peer.0));
        while self.can_check(peer, named).await != Some(true) || stored() < committed {
            sleep(ASK_AGAIN).await;
        }
        peer
    }

    async fn can_check(&self, peer: Token, named: MemberListAt) -> Option<bool> {
        let out = &self.out;
        let leadership =
            lock(&out.leadership).filter(|it| !out.restriction.excludes(peer, it.0))?;
        let rpc = Rpc::MemberList(named.member_list, named.block, named.others);
        let request = out.request(leadership, None, rpc);
        let bytes = out
            .transport
            .call(peer, request, out.peers.timeout(peer.0))
            .await;
        Some(matches!(decode(&bytes.ok()?).ok()?, Response::Written(_)))
    }

    /// A node that has read this block and has not seen the membership agrees too. It has either missed that block,
    /// and reads it when the entry comes, or it is on another chain, which its refusal of the entry then shows.
    pub(super) fn serve_member_list(
        &self,
        member_list: Hash,
        block: u64,
        others: Option<Hash>,
    ) -> Result<Response, Refusal> {
        let named = MemberListAt {
            member_list,
            block,
            others,
        };
        let fence = &self.out.fence;
        let can_check = fence.read(|it| {
            it.confirms(&named)
                || named.block <= it.block && !it.member_lists.has_seen(named.member_list)
        });
        if !can_check {
            fence.behind().notify_one();
            return Err(Refusal::Unconfirmed(named));
        }
        Ok(Response::Written(Rest(Vec::new())))
    }
}
