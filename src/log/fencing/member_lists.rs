//! The memberships that this node has seen on the chain, and for how many blocks. A reorganisation can undo a join or a
//! removal, so those need confirmations. A new session of an existing member does not.

use super::MemberListAt;
use std::collections::VecDeque;
use synod_wire::Hash;

/// The number of recent memberships that are kept.
pub(super) const ROSTERS_MAX: usize = 64;

/// The memberships that this node has seen on the chain.
#[derive(Clone, Debug, Default)]
pub struct Rosters {
    /// Distinct membership hashes, oldest first.
    seen: VecDeque<Hash>,
    /// Sorted by block. Adjacent spans have different tokens.
    spans: VecDeque<Span>,
}

/// A range of blocks in which this node saw only one set of tokens.
#[derive(Clone, Copy, Debug)]
struct Span {
    tokens: Hash,
    first: u64,
    last: u64,
}

impl Rosters {
    /// Records that the chain had this membership and these tokens at `block`.
    pub fn see(&mut self, member_list: Hash, tokens: Hash, block: u64) {
        self.seen.retain(|seen| *seen != member_list);
        self.seen.push_back(member_list);
        if self.seen.len() > ROSTERS_MAX {
            self.seen.pop_front();
        }
        self.place(tokens, block);
        if self.spans.len() > ROSTERS_MAX {
            self.spans.pop_front();
        }
    }

    fn place(&mut self, tokens: Hash, block: u64) {
        let next = self.spans.partition_point(|span| span.last < block);
        if let Some(around) = self.spans.get_mut(next).filter(|span| span.first <= block) {
            if around.tokens == tokens {
                return;
            }
            // The tokens changed inside the span, so only its last block still counts.
            around.first = around.last;
        }
        let same = |span: Option<&Span>| span.is_some_and(|span| span.tokens == tokens);
        let before = next.checked_sub(1).filter(|i| same(self.spans.get(*i)));
        let after = Some(next).filter(|i| same(self.spans.get(*i)));
        match (before, after) {
            (Some(before), Some(after)) => {
                let last = self.spans.remove(after).map_or(block, |span| span.last);
                self.spans[before].last = last;
            }
            (Some(before), None) => self.spans[before].last = block,
            (None, Some(after)) => self.spans[after].first = block,
            (None, None) => {
                let (first, last) = (block, block);
                let span = Span {
                    tokens,
                    first,
                    last,
                };
                self.spans.insert(next, span);
            }
        }
    }

    /// Forgets all memberships. Call it after a reorganisation.
    pub fn forget(&mut self) {
        *self = Self::default();
    }

    pub(crate) fn has_seen(&self, member_list: Hash) -> bool {
        self.seen.contains(&member_list)
    }

    /// Whether the membership was seen and, if its tokens changed, they have lasted for `confirmations` blocks.
    pub fn confirm(&self, named: &MemberListAt, confirmations: u64) -> bool {
        let lasted = |tokens: Hash| {
            // Only the newest span counts, because tokens that left and came back need new confirmations.
            let span = self.spans.iter().rfind(|span| span.tokens == tokens);
            span.is_some_and(|span| span.first.saturating_add(confirmations) <= span.last)
        };
        let settled = confirmations == 0 || named.others.is_none_or(lasted);
        self.has_seen(named.member_list) && settled
    }
}
