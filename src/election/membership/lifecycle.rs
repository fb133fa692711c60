//! When an incarnation ends by itself, and when it may act as Raft's leader.
//!
//! A newer incarnation of the same token ends this one at once. A node that the contract has removed is *outgoing*: it
//! keeps only its Raft vote until the log has removed it too, because two nodes that left together could break the
//! quorum. A leader whose entries are rejected *rests*, so that another node can be elected.

use crate::{Cluster, Health};
use std::collections::BTreeSet;
use std::time::Duration;
use synod_wire::{ChainView, Term, Token};

/// The longest wait for removal from the log, not counting confirmations.
const REMOVAL_MAX: Duration = Duration::from_secs(600);
/// The block time of a slow chain.
const BLOCK: Duration = Duration::from_secs(15);
/// A working leader that has sent no request for this many fail times does not need an outgoing node.
const FORGOTTEN_FAILS: u64 = 10;
/// The least time between two voluntary restarts, because each costs a registration.
const RESTART_AFTER_MS: u64 = 30_000;
/// A voluntary restart must leave gas for ten elections after the registration. This adds a margin.
const RESTART_ELECTIONS: u128 = 25;
/// After a reorganisation, a registration has this long to be mined again.
const REORG_GRACE_MS: u64 = 90_000;
/// Views of one chain differ briefly. A leader that is rejected for this many fail times sees another chain.
const DISPUTED_FAILS: u32 = 3;
/// Long enough for the other nodes to notice and to elect.
const REST_MS: u64 = 10_000;

/// Why an incarnation ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ended {
    /// It was asked to stop.
    Stopped,
    /// The token's rights or its registration ended.
    Fenced(String),
    /// A newer incarnation has registered. This one must not restart, or the two would replace each other forever.
    Superseded(String),
    /// Only a new session can continue, and this process starts it.
    Anew(String),
    /// A setting contradicts what the cluster has agreed on.
    Contradicted(String),
    /// The disk cannot store what must be durable.
    Broken(String),
}

/// The longest time that an outgoing node waits for its removal from the log.
pub fn removal_timeout(confirmations: u64) -> Duration {
    let blocks = u32::try_from(confirmations).unwrap_or(u32::MAX);
    REMOVAL_MAX.saturating_add(BLOCK.saturating_mul(blocks))
}

/// Whether this much gas pays for a restart. A node that cannot register again would lose its vote too.
pub fn affords_restart(election_wei: u128, balance_wei: u128, budget_wei: Option<u128>) -> bool {
    let price = election_wei.saturating_mul(RESTART_ELECTIONS);
    balance_wei >= price && budget_wei.is_none_or(|left| left >= price)
}

/// The state of these rules for one incarnation. Times are milliseconds since it started.
#[derive(Default)]
pub struct Lifecycle {
    reorg_until: u64,
    outgoing: Option<Outgoing>,
    resting_until: u64,
}

struct Outgoing {
    since: u64,
    term: Term,
    term_since: u64,
}

impl Lifecycle {
    /// Records a reorganisation of the chain.
    pub fn reorganised(&mut self, now: u64) {
        self.reorg_until = now + REORG_GRACE_MS;
    }

    /// Checks this node's registration in a new view of the contract.
    pub fn observe(&mut self, now: u64, cluster: &Cluster, view: &ChainView) -> Result<(), Ended> {
        let (token, ours) = (cluster.view.me.token, cluster.view.me.incarnation);
        let may_return = now < self.reorg_until;
        match view.member(token) {
            None if may_return && self.outgoing.is_none() => {}
            None => {
                let before = self.outgoing.as_ref();
                let same_term = before.filter(|outgoing| outgoing.term == view.term);
                self.outgoing = Some(Outgoing {
                    since: before.map_or(now, |outgoing| outgoing.since),
                    term: view.term,
                    term_since: same_term.map_or(now, |outgoing| outgoing.term_since),
                });
            }
            Some(m) if m.incarnation > ours => {
                let (newer, place) = (m.incarnation, &m.endpoint);
                return Err(Ended::Superseded(format!(
                    "incarnation {newer} of token {token} has registered from {place} and replaces this process \
                     (incarnation {ours}); only one process may run per token"
                )));
            }
            Some(m) if m.incarnation < ours && may_return => {}
            Some(m) if m.incarnation < ours => {
                return Err(Ended::Fenced(format!(
                    "the contract lists incarnation {} of token {token}, but this process is incarnation {ours}: a \
                     chain reorganisation reverted its registration",
                    m.incarnation
                )));
            }
            Some(m) if view.founding && view.elected_block != 0 && !m.seated => {
                return Err(Ended::Fenced(format!(
                    "the cluster lost its last voter and is bootstrapping again, and token {token} is not one of \
                     its voters; restart this node to register"
                )));
            }
            Some(_) => self.outgoing = None,
        }
        Ok(())
    }

    /// Whether the contract has removed this node.
    pub fn is_outgoing(&self) -> bool {
        self.outgoing.is_some()
    }

    /// The end of an outgoing node, once the log can do without it. `needed` are the voters that a leader may still
    /// need, and `asked_age_ms` is the time since one last asked this node.
    pub fn removal(
        &self,
        now: u64,
        cluster: &Cluster,
        needed: &BTreeSet<Token>,
        asked_age_ms: Option<u64>,
        confirmations: u64,
    ) -> Option<Ended> {
        let (outgoing, view) = (self.outgoing.as_ref()?, cluster.view.chain.as_ref()?);
        let token = cluster.view.me.token;
        let mut members = view.members.iter().filter(|m| m.active);
        let votes = needed.contains(&token) && members.any(|m| needed.contains(&m.token));
        let term_ms = now.saturating_sub(outgoing.term_since);
        let silent_ms = asked_age_ms.unwrap_or(u64::MAX).min(term_ms);
        // A leader that died before or during the removal needs this node when it is back.
        let forgotten = silent_ms >= FORGOTTEN_FAILS * cluster.view.settings.fail_ms
            && view.leader.is_some_and(|l| cluster.view.claims_quorum(l));
        let waited = Duration::from_millis(now.saturating_sub(outgoing.since));
        (!votes || forgotten || waited >= removal_timeout(confirmations)).then(|| {
            Ended::Fenced(format!(
                "token {token} is no longer active on the contract (revoked, sold, deactivated or expired)"
            ))
        })
    }

    /// Whether this node should restart to replace its closed trading session. `closed` lists all such members in
    /// ascending order. They restart one at a time and only beside a quorum, because a restarted node cannot vote.
    pub fn should_restart(&self, now: u64, cluster: &Cluster, closed: &[Token]) -> bool {
        let Some(view) = &cluster.view.chain else {
            return false;
        };
        let healthy = cluster.peers().filter(|(_, health, _, beat)| {
            *health == Health::Alive && beat.is_some_and(|beat| !beat.muted)
        });
        let healthy: Vec<Token> = healthy.map(|(token, ..)| token).collect();
        let first = closed.iter().find(|token| healthy.contains(token));
        let is_next = first.is_none_or(|first| cluster.view.me.token < *first);
        // Of two voters, the other one must be the leader, which waits for this node.
        let other_leads = cluster.leader().is_some_and(|l| healthy.contains(&l));
        let is_safe =
            healthy.len() as u64 >= view.majority() || view.seated_count == 2 && other_leads;
        !self.is_outgoing() && now >= RESTART_AFTER_MS && is_next && is_safe
    }

    /// Starts a rest if the voters have rejected this node's entries for the given time. Returns whether it did.
    pub fn rest_if_disputed(
        &mut self,
        now: u64,
        cluster: &Cluster,
        is_disputed: impl FnOnce(Duration) -> bool,
    ) -> bool {
        let timeout = Duration::from_millis(cluster.view.settings.fail_ms) * DISPUTED_FAILS;
        let starts = cluster.mute().may_vote() && !self.is_resting(now) && is_disputed(timeout);
        if starts {
            self.resting_until = now + REST_MS;
        }
        starts
    }

    /// A resting node sends no Raft requests.
    fn is_resting(&self, now: u64) -> bool {
        now < self.resting_until
    }

    /// A resting leader still gives seats. Its followers may be rejecting a membership whose seats a reorganisation
    /// removed, and with two seats no other node can be elected.
    pub fn restores_seats(&self, now: u64, cluster: &Cluster) -> bool {
        cluster.won().is_some() && self.is_resting(now)
    }

    /// Whether another node is about to lead. An entry that only this node has would keep it from winning in Raft.
    pub fn pauses_writes(&self, now: u64, cluster: &Cluster) -> bool {
        cluster.pen_down() || self.is_resting(now)
    }

    /// The term in which this node may send Raft requests.
    ///
    /// An outgoing node may be the only one with the last entries. It sends them in a term that is over, so it can write
    /// nothing new. If the log still names it as leader after a reorganisation, it sends nothing.
    pub fn claimed_term(&self, now: u64, cluster: &Cluster) -> Option<Term> {
        let may_send = cluster.mute().may_vote()
            && !self.is_resting(now)
            && !cluster.has_outdated_raft_leadership();
        let hands_on = self.is_outgoing() && cluster.leader() != Some(cluster.view.me.token);
        let over = Term(cluster.highest_term().0.saturating_sub(1));
        let term = cluster.won().or(hands_on.then_some(over));
        term.filter(|_| may_send)
    }

    /// Whether this node is about to lead, and may need entries that only outgoing nodes have, because too few Raft
    /// voters are present and up to date.
    pub fn inherits(&self, cluster: &Cluster) -> bool {
        let (view, forecast) = (&cluster.view, cluster.context().forecast);
        !self.is_outgoing()
            && view.contract_leader().is_none_or(|it| it == view.me.token)
            && matches!(&view.chain, Some(chain) if !view.has_started(chain.term))
            && !view.raft_majority(|it| forecast.is_ready(it))
    }
}
