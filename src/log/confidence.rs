//! Decides which members this node refuses as its leader. It does no I/O. See `docs/design/compromised-node.md`.

pub(crate) mod convictions;
pub(crate) mod starvation;

use convictions::Convictions;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use synod_wire::{SessionPublic, Term, Token};
use tokio::time::Instant;

/// A complaint counts for this long, so that those of the nodes which a client tries in turn add up.
const COMPLAINT_LASTS: Duration = Duration::from_secs(30);
/// A leader that has lost a vote is refused for this long. No other vote passes meanwhile, which bounds their gas.
const BAR_LASTS: Duration = Duration::from_secs(600);
/// If it still leads after this long, too few nodes have seen the vote, or they cannot elect another.
const ELECTION_WITHIN: Duration = Duration::from_secs(60);
const MISMATCH_LASTS: Duration = Duration::from_secs(60);
/// Reads stay blocked for this much longer, so that the leader's next append can show a mismatch that persists.
const RECHECK_WITHIN: Duration = Duration::from_secs(10);

/// Why this node refuses a member as its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Distrust {
    /// A session of its current wallet has signed two checkpoints of one size.
    Contradiction,
    /// Its log contradicts this node's, or it is this node and contradicts the others.
    Mismatch,
    /// Half of the voters have complained about it.
    Complaints,
}

impl Distrust {
    /// Its name in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Contradiction => "contradiction",
            Self::Mismatch => "mismatch",
            Self::Complaints => "complaints",
        }
    }
}

pub(crate) type Leader = (Term, Token);

#[derive(Default)]
pub(crate) struct Confidence {
    pub convictions: Convictions,
    mismatches: BTreeMap<Token, Instant>,
    complaints: BTreeMap<Token, (Leader, Instant)>,
    barred: Option<Token>,
    last_vote: Option<Instant>,
}

impl Confidence {
    pub(crate) fn distrust(&self, token: Token, now: Instant) -> Option<Distrust> {
        if self.convictions.binds(token) {
            return Some(Distrust::Contradiction);
        }
        if self
            .mismatches
            .get(&token)
            .is_some_and(|at| now - *at < MISMATCH_LASTS)
        {
            return Some(Distrust::Mismatch);
        }
        (self.barred == Some(token)).then_some(Distrust::Complaints)
    }

    pub(crate) fn distrusted(&self, now: Instant) -> BTreeMap<Token, Distrust> {
        let convicted = self.convictions.bound();
        let tokens = convicted
            .iter()
            .chain(self.mismatches.keys())
            .chain(&self.barred);
        tokens
            .filter_map(|it| Some((*it, self.distrust(*it, now)?)))
            .collect()
    }

    /// Whether clients' reads and writes may go to this leader.
    pub(crate) fn may_forward_to(&self, leader: Token) -> bool {
        !self.convictions.binds(leader)
            && !self.mismatches.contains_key(&leader)
            && self.barred != Some(leader)
    }

    pub(crate) fn mismatch(&mut self, token: Token, now: Instant) {
        self.mismatches.insert(token, now);
    }

    pub(crate) fn complain(&mut self, from: Token, about: Leader, now: Instant) {
        self.complaints.insert(from, (about, now));
    }

    /// Ends what has expired, and counts the complaints. `ready` are the voters that could take part in an election.
    pub(crate) fn review(
        &mut self,
        leader: Option<Leader>,
        voters: &BTreeMap<Token, SessionPublic>,
        ready: &BTreeSet<Token>,
        now: Instant,
    ) {
        self.mismatches
            .retain(|_, at| now - *at < MISMATCH_LASTS + RECHECK_WITHIN);
        self.complaints.retain(|from, (about, at)| {
            let may_complain = voters.contains_key(from) && !self.convictions.binds(*from);
            may_complain && Some(*about) == leader && now - *at < COMPLAINT_LASTS
        });
        let leader = leader.map(|(_, token)| token);
        let is_dispensable = |token: &Token| {
            let others = voters
                .keys()
                .filter(|it| *it != token && ready.contains(it));
            2 * others.count() > voters.len()
        };
        if let Some(age) = self
            .last_vote
            .map(|at| now - at)
            .filter(|age| *age < BAR_LASTS)
        {
            let has_failed = self.barred == leader && age >= ELECTION_WITHIN;
            self.barred = self.barred.filter(|it| is_dispensable(it) && !has_failed);
            return;
        }
        // One complaint may be a lie.
        let passes = self.complaints.len() >= voters.len().div_ceil(2).max(2);
        self.barred = leader.filter(|it| passes && is_dispensable(it));
        self.last_vote = self.barred.map(|_| now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_wire::SessionKey;

    /// Each step is a second, the leader, the nodes that complain and the number of ready nodes, of four.
    fn barred_after(steps: &[(u64, u64, &[u64], u64)]) -> Option<u64> {
        let key = SessionKey::from_bytes(&[1; 32]).unwrap().public();
        let voters = (1..=4).map(|it| (Token(it), key)).collect();
        let (mut confidence, began) = (Confidence::default(), Instant::now());
        for &(second, leader, complainers, ready) in steps {
            let (now, leader) = (
                began + Duration::from_secs(second),
                (Term(1), Token(leader)),
            );
            for from in complainers {
                confidence.complain(Token(*from), leader, now);
            }
            confidence.review(
                Some(leader),
                &voters,
                &(1..=ready).map(Token).collect(),
                now,
            );
        }
        confidence.barred.map(|it| it.0)
    }

    #[test]
    fn a_vote_needs_recent_complaints_of_two_voters_and_a_possible_successor() {
        assert_eq!(barred_after(&[(0, 1, &[2], 4), (20, 1, &[3], 4)]), Some(1));
        assert_eq!(barred_after(&[(0, 1, &[2], 4), (40, 1, &[3], 4)]), None);
        assert_eq!(barred_after(&[(0, 4, &[2], 4), (1, 1, &[3], 4)]), None);
        assert_eq!(barred_after(&[(0, 1, &[2, 2, 9], 4)]), None);
        assert_eq!(barred_after(&[(0, 1, &[2, 3], 3)]), None);
    }

    #[test]
    fn a_bar_ends_if_it_would_stop_the_cluster_and_votes_are_ten_minutes_apart() {
        let vote = (0, 1, &[2, 3][..], 4);
        assert_eq!(barred_after(&[vote, (60, 1, &[2, 3], 4)]), None);
        assert_eq!(barred_after(&[vote, (9, 2, &[], 3)]), None);
        assert_eq!(barred_after(&[vote, (599, 2, &[3, 4], 4)]), Some(1));
        assert_eq!(barred_after(&[vote, (600, 2, &[3, 4], 4)]), Some(2));
    }
}
