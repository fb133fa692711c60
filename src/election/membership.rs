//! The leader's rules for keeping the contract and the log in step. The log adopts the contract's membership, and a
//! member that votes in the log then gets its seat in the contract.

pub(crate) mod lifecycle;

use std::collections::BTreeSet;
use synod_wire::{ChainView, Hash, Token};

/// Other nodes may read the chain this many blocks later than the leader.
const FOLLOWER_LAG_BLOCKS: u64 = 2;
/// How long a mined `seat` transaction may take to appear in the view. A false receipt delays seating no longer.
const SEAT_VISIBLE_WITHIN_MS: u64 = 15_000;

/// A membership that the log should adopt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberListChange {
    /// Its hash.
    pub member_list: Hash,
    /// The hash of its tokens, if a token came or went. Only such a change waits for confirmations.
    pub tokens: Option<Hash>,
}

/// Compares the contract's membership with the log's, which is given by its hash, block and tokens.
pub fn member_list_change(
    view: &ChainView,
    logged: Option<(Hash, u64, impl Iterator<Item = Token>)>,
) -> Option<MemberListChange> {
    let (member_list, mut tokens) = (view.member_list_hash(), None);
    if let Some((hash, block, listed)) = logged {
        if hash == member_list || block > view.block.number {
            return None;
        }
        let active = view.members.iter().filter(|m| m.active);
        let active: BTreeSet<Token> = active.map(|m| m.token).collect();
        tokens = (active != listed.collect()).then(|| view.tokens_hash());
    }
    Some(MemberListChange {
        member_list,
        tokens,
    })
}

/// The confirmations that the leader waits for, if its followers demand `confirmations`.
pub fn leader_confirmations(confirmations: u64) -> u64 {
    match confirmations {
        0 => 0,
        blocks => blocks + FOLLOWER_LAG_BLOCKS,
    }
}

/// The members to seat now. `last_seat` is the block of this node's last `seat` transaction and its age in milliseconds.
pub fn seats_due(
    view: &ChainView,
    is_admitted_voter: impl Fn(Token) -> bool,
    last_seat: Option<(u64, u64)>,
) -> Vec<Token> {
    // A view from before the last transaction would make this node pay for the same seats again.
    let is_unseen = |(block, age_ms)| view.block.number < block && age_ms < SEAT_VISIBLE_WITHIN_MS;
    if last_seat.is_some_and(is_unseen) {
        return Vec::new();
    }
    // One expired registration would revert the whole transaction.
    let members = view.members.iter();
    let waiting = members.filter(|m| m.active && !m.seated && m.expires_at > view.block.time);
    let tokens = waiting.map(|m| m.token);
    tokens.filter(|token| is_admitted_voter(*token)).collect()
}
