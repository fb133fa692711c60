//! Leadership transfer. The leader names a successor, and members sign for it although the leader is alive.
//!
//! ```text
//! operator ──► CALL_ELECTION ──► leader ──HAND_OVER(term + 1, to)──► all; `to` requests ballots at once
//! ```
//!
//! HAND_OVER waives only the rule that the leader must be gone, for one candidate, one term and one time window. So it
//! is as safe as any election. If the successor dies, its ballots are lost or no block has its transaction in time, the
//! leader continues. An election that is mined later still counts, and then costs as much as a failover.

use super::TermRole;
use super::step_down::stuck_after_ms;
use crate::events::{CallRefusal, Notice, Outbox, require};
use crate::view::View;
use std::collections::BTreeMap;
use synod_wire::{Message, Term, Token, message::Role};

/// Each election costs a transaction, so a member may force one in this many call intervals (a minute on a LAN).
const CALLER_INTERVALS: u64 = 12;
/// Pre-emptions are this many times `preempt_after_ms` apart, because each costs gas and pauses writes.
const PREEMPT_INTERVALS: u64 = 20;

/// What the rules of a transfer need to know about this node.
#[derive(Clone, Copy)]
pub(crate) struct Node<'a> {
    pub view: &'a View,
    pub role: TermRole,
    pub leader_gone: bool,
    pub is_recovering: bool,
}

fn may_transfer(node: Node) -> bool {
    node.role == TermRole::Leader
        && !node.is_recovering
        && (!node.view.chain_silent || node.view.prefers_rounds)
}

/// A decision to transfer: the next term and the successor.
pub(crate) type HandOver = (Term, Token);

/// An operator's request that the leader has not answered yet.
struct Call {
    term: Term,
    leader: Token,
    due: u64,
    until: u64,
}

#[derive(Default)]
pub(crate) struct Transfer {
    call: Option<Call>,
    /// The last HAND_OVER of this term, and the time in which it counts.
    pub(super) window: Option<(HandOver, std::ops::Range<u64>)>,
    /// When the last transfer began, under any leader.
    began_at: Option<u64>,
    /// When each member last made this node transfer.
    callers: BTreeMap<Token, u64>,
    /// The commit index at this node's last two heartbeats, the older one first.
    committed: [u64; 2],
}

impl Transfer {
    /// An operator of this node asks for an election.
    pub(crate) fn call(
        &mut self,
        node: Node,
        out: &mut Outbox,
    ) -> Result<Option<HandOver>, CallRefusal> {
        let view = node.view;
        require(!node.is_recovering, CallRefusal::Muted)?;
        require(!view.chain_silent, CallRefusal::ChainSilent)?;
        let term = view.next_term().ok_or(CallRefusal::ChainSilent)?;
        require(view.is_elector(), CallRefusal::NotAVoter)?;
        let too_soon = self.began_within(view, call_interval_ms(view)) || self.is_calling();
        require(!too_soon, CallRefusal::TooSoon)?;
        let successor = match node.role {
            TermRole::Leader => Some(self.choose(view).ok_or(CallRefusal::NotAVoter)?),
            TermRole::LeaderElect => return Err(CallRefusal::TooSoon),
            TermRole::Follower | TermRole::SteppedDown => None,
        };
        // A leader that defers an election cannot stand for the next.
        let must_stand = successor == Some(view.me.token);
        require(!must_stand || view.deferred.is_none(), CallRefusal::TooSoon)?;
        out.notify(Notice::ElectionCalled(term));
        match (successor, view.leader()) {
            (Some(to), _) => return Ok(Some((term, to))),
            (None, Some(leader)) if !node.leader_gone => {
                self.call = Some(Call {
                    term,
                    leader,
                    due: view.now,
                    until: view.now + window_ms(view),
                });
                self.repeat_call(node, out);
            }
            // There is no leader to ask, and an ordinary election needs no permission.
            (None, _) => out.act_due = view.now,
        }
        Ok(None)
    }

    pub(crate) fn is_calling(&self) -> bool {
        self.call.is_some()
    }

    /// Sends CALL_ELECTION once per heartbeat. If the leader is gone, an ordinary election does what was asked.
    pub(crate) fn repeat_call(&mut self, node: Node, out: &mut Outbox) {
        let (view, successor) = (node.view, self.successor(node.view));
        let Some(call) = &mut self.call else { return };
        if successor.is_some() || view.next_term() != Some(call.term) || node.leader_gone {
            self.call = None;
        } else if view.now >= call.until {
            self.call = None;
            out.notify(Notice::CallRefused(CallRefusal::NoAnswer));
        } else if view.now >= call.due {
            call.due = view.now + view.settings.heartbeat_ms;
            out.send(call.leader, Message::CallElection { term: call.term });
        }
    }

    pub(crate) fn on_call(&mut self, node: Node, from: Token, term: Term) -> Option<HandOver> {
        let (view, interval_ms) = (node.view, call_interval_ms(node.view));
        let is_entitled = view.may_elect(from) && view.peers.is_up_to_date(from);
        let is_recent = |at| view.now - at < interval_ms * CALLER_INTERVALS;
        let too_soon =
            self.began_within(view, interval_ms) || self.callers.get(&from).is_some_and(is_recent);
        if !is_entitled || !may_transfer(node) || too_soon || view.next_term() != Some(term) {
            return None;
        }
        let to = self.choose(view)?;
        self.callers.insert(from, view.now);
        Some((term, to))
    }

    /// As in classic Bully, a higher id takes over from a healthy leader, once it has been alive for long enough.
    pub(crate) fn preemption(&self, node: Node) -> Option<HandOver> {
        let (view, alive_ms) = (node.view, node.view.settings.preempt_after_ms?);
        let apart_ms = alive_ms.saturating_mul(PREEMPT_INTERVALS);
        if self.began_within(view, apart_ms.max(call_interval_ms(view))) || !may_transfer(node) {
            return None;
        }
        let to = self.choose(view).filter(|to| *to > view.me.token)?;
        (view.peers.detector.well_for(view.now, to) >= alive_ms).then_some((view.next_term()?, to))
    }

    /// The highest id that keeps up, which may be this node.
    fn choose(&self, view: &View) -> Option<Token> {
        let fits = |token: &Token| view.may_lead(*token) && self.keeps_up(view, *token);
        view.seats().into_iter().rfind(fits)
    }

    /// A peer's report can be one heartbeat older than this node's, so it is compared with the older commit index.
    pub(crate) fn keeps_up(&self, view: &View, token: Token) -> bool {
        let is_near = view.peers.heartbeat(token).is_some_and(|beat| {
            !beat.muted
                && beat.term == view.highest_term()
                && beat.position.raft_term == view.raft.position.raft_term
                && beat.position.index >= self.committed[0]
        });
        token == view.me.token || is_near && view.peers.is_alive(token)
    }

    pub(crate) fn on_own_heartbeat(&mut self, view: &View) {
        self.committed = [self.committed[1], view.raft.committed];
    }

    /// The leader's first HAND_OVER counts. Another one counts only after half a call interval.
    pub(crate) fn accepts(&self, node: Node, from: Token, (term, to): HandOver) -> bool {
        let view = node.view;
        let is_eligible = match to == view.me.token {
            true => view.is_elector() && !node.is_recovering,
            false => view.may_lead(to) && view.peers.is_up_to_date(to),
        };
        let is_from_leader = view.is_elected(from) && from != view.me.token;
        let too_soon = self.began_within(view, call_interval_ms(view) / 2);
        is_from_leader && view.next_term() == Some(term) && !too_soon && is_eligible
    }

    pub(crate) fn open_window(&mut self, view: &View, (term, to): HandOver, out: &mut Outbox) {
        self.began_at = Some(view.now);
        self.window = Some(((term, to), view.now..view.now + window_ms(view)));
        out.notify(Notice::HandsOver { term, to });
        out.act_due = view.now;
    }

    /// Time spent waiting for the chain does not count against an open window, up to the length of one more.
    pub(crate) fn extend_window(&mut self, view: &View) {
        if let Some((_, open)) = self.window.as_mut().filter(|(_, it)| view.now < it.end) {
            open.end = view.now.min(open.start + window_ms(view)) + window_ms(view);
        }
    }

    /// The node that the leader has named for the next term, while the window is open.
    pub(crate) fn successor(&self, view: &View) -> Option<Token> {
        let ((term, to), open) = self.window.as_ref()?;
        (view.now < open.end && view.next_term() == Some(*term)).then_some(*to)
    }

    /// Whether the successor still waits for its election to be mined. The leader may not have signed for it.
    pub(crate) fn awaits_election(&self, view: &View) -> bool {
        self.window.as_ref().is_some_and(|((term, to), open)| {
            view.next_term() == Some(*term)
                && view.now < open.start + pause_max_ms(view)
                && view.role_of(*to) == Some(Role::Candidate)
                && view.is_present(*to)
        })
    }

    /// A leader may have written since the last tick. It knows where its log ends only after a tick within the window.
    pub(crate) fn knows_end_of_log(&self, view: &View) -> bool {
        view.won().is_none() || matches!(&self.window, Some((_, it)) if view.last_tick > it.start)
    }

    pub(crate) fn has_paused_for(&self, view: &View, ms: u64) -> bool {
        matches!(&self.window, Some((_, it)) if view.last_tick >= it.start + ms)
    }

    /// Records a transfer that no HAND_OVER has announced, so that a preemption does not undo it at once.
    pub(crate) fn on_done(&mut self, view: &View) {
        self.began_at = Some(view.now);
    }

    fn began_within(&self, view: &View, ms: u64) -> bool {
        self.began_at.is_some_and(|at| view.now - at < ms)
    }
}

/// The longest pause of writes for a successor's election, which is about as long as a failover through the contract.
pub(crate) fn pause_max_ms(view: &View) -> u64 {
    stuck_after_ms(view) + view.block_ms()
}

fn window_ms(view: &View) -> u64 {
    view.settings.gather_ms + view.settings.ok_wait_ms
}

/// Windows never overlap, whatever the settings.
fn call_interval_ms(view: &View) -> u64 {
    view.settings.call_interval_ms.max(2 * window_ms(view))
}
