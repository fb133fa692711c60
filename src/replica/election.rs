//! Runs the election core: feeds it events and Raft's state, keeps the log's fencing in step with it, and reports its
//! notices.

use crate::contract::watcher::Reason;
use crate::driver::bridge;
use crate::driver::commands::Reply;
use crate::driver::context::{Applied, Context};
use crate::driver::round_reports::{self, RoundReports};
use crate::driver::tasks::BackgroundTasks;
use crate::driver::trading;
use crate::observe::alerts::Alert;
use crate::observe::messages::{self, Severity};
use crate::peers::directory::PeerDirectory;
use std::collections::BTreeMap;
use std::sync::Arc;
use synod_cluster::{Cluster, Effect, Ended, Event, Lifecycle, Notice};
use synod_log::{Log, Status};
use synod_wire::{ChainView, Incarnation, Token};

pub(super) struct Election {
    pub cx: Arc<Context>,
    pub cluster: Cluster,
    pub lifecycle: Lifecycle,
    /// Something has happened since the last tick.
    pub needs_tick: bool,
    /// The data directory still says that no log has existed.
    founding: bool,
    was_leader: bool,
    /// A clean shutdown has begun.
    pub is_stopping: bool,
    /// This node has led since then, so the last anchor is its duty.
    pub stops_as_leader: bool,
    reports: RoundReports,
    /// The client that waits for the election that it requested.
    caller: Option<Reply>,
}

impl Election {
    pub fn new(cx: Arc<Context>, me: synod_cluster::Identity, now: u64) -> Self {
        Self {
            founding: me.founder,
            cluster: Cluster::new(cx.config.timing.clone(), me, now),
            lifecycle: Lifecycle::default(),
            needs_tick: true,
            was_leader: false,
            is_stopping: false,
            stops_as_leader: false,
            reports: RoundReports::default(),
            caller: None,
            cx,
        }
    }

    pub fn deadline(&self, now: u64) -> u64 {
        match self.needs_tick || self.lifecycle.is_outgoing() || self.writes_paused(now) {
            true => self.cluster.deadline(),
            false => self.cluster.idle_deadline(),
        }
    }

    /// A leaving node pauses writes too, because another one is about to lead.
    pub fn writes_paused(&self, now: u64) -> bool {
        self.lifecycle.pauses_writes(now, &self.cluster) || self.cx.commands.is_leaving()
    }

    pub fn accepts_writes(&self, now: u64) -> bool {
        self.cluster.in_office() && !self.writes_paused(now)
    }

    pub fn role(&self, now: u64) -> trading::Role {
        trading::Role {
            leader: self.cluster.leader(),
            accepts_writes: self.accepts_writes(now) && self.cx.gate.paused().is_none(),
            may_trade: self.cluster.mute().may_speak() && !self.lifecycle.is_outgoing(),
        }
    }

    /// Tells the watcher what this node waits for, and the core whether its view is recent enough for an election.
    pub fn request_polls(&mut self, view: &ChainView, log: &impl Applied) {
        let (cluster, polls) = (&mut self.cluster, &self.cx.polls);
        let logged = log.read_local(|state| state.log.members.as_ref().map(|m| m.roster_hash));
        polls.set_concern(if cluster.expects_election() {
            Some(Reason::Election)
        } else if cluster.doubts_leader() {
            Some(Reason::Suspicion)
        } else {
            let waits = cluster.awaits_membership(logged) || self.cx.commands.is_leaving();
            waits.then_some(Reason::Membership)
        });
        cluster.set_view_outdated(polls.is_outdated(view.block.hash));
    }

    pub fn tick(&mut self, now: u64, view: &ChainView, raft: &Status, log: &impl Applied) {
        self.cluster.set_leaving(self.cx.commands.is_leaving());
        if let Some(to) = crate::lock(&self.cx.commands.successor).take() {
            self.cluster.move_leader(to);
        }
        let fail_ms = self.cluster.fail_ms();
        let facts = log.read_local(|state| bridge::raft_facts(raft, state.log, view, fail_ms));
        self.cluster.handle(now, Event::Tick(facts));
        self.needs_tick = false;
    }

    /// Updates the rules by which the log accepts Raft requests. `removed` returns the members that the contract has
    /// removed and the log has not.
    pub fn update_fencing(
        &mut self,
        now: u64,
        view: &ChainView,
        raft: &Status,
        removed: impl FnOnce() -> BTreeMap<Token, Incarnation>,
    ) {
        let (cluster, gate) = (&self.cluster, &self.cx.gate);
        let is_disputed = |timeout| gate.is_disputed(&raft.voters, timeout);
        if self.lifecycle.rest_if_disputed(now, cluster, is_disputed) {
            let text = "the other nodes reject this leader's entries. Either its RPC endpoint shows a different \
                membership than theirs, or its clock is ahead. Check both. Another node may take over as leader";
            self.cx.say(Severity::Warn, text);
        }
        let inherits = self.lifecycle.inherits(cluster);
        let mut ended = inherits.then(removed).unwrap_or_default();
        ended.retain(|token, _| raft.needed.contains(token));
        let (confirmations, accepts_writes) =
            (self.cx.config.confirmations, self.accepts_writes(now));
        bridge::update_fence(gate, cluster, view, |fence| {
            (fence.confirmations, fence.ended, fence.pen_down) =
                (confirmations, ended, !accepts_writes);
        });
    }

    /// Tells the log which votes it needs, and in which term this node may lead.
    pub fn update_claim(&mut self, now: u64, view: &ChainView, raft: &Status, log: &Log) {
        round_reports::restrict(&self.cluster, log);
        bridge::update_confidence(&mut self.cluster, log);
        let term = self.lifecycle.claimed_term(now, &self.cluster);
        log.require_votes(self.cluster.highest_term(), self.cluster.required_votes());
        log.claim(term.map(|term| (term, view.block.number)));
        self.reports
            .send(now, self.cx.config.token, &self.cluster, view, (log, raft));
    }

    /// The leader keeps the log's members, Raft's voters and the contract's seats in step.
    pub fn manage_members(
        &self,
        now: u64,
        view: &ChainView,
        tasks: &BackgroundTasks,
        directory: &PeerDirectory,
    ) {
        if self.accepts_writes(now) {
            let blocks = synod_cluster::leader_confirmations(self.cx.config.confirmations);
            tasks.adopt_roster(view, |roster| {
                self.cx.gate.read(|s| s.rosters.confirm(roster, blocks))
            });
            tasks.change_voters();
        }
        let seats = self.accepts_writes(now) || self.lifecycle.restores_seats(now, &self.cluster);
        // The contract takes seats only from the leader that it has recorded.
        if seats && self.cluster.round() == 0 {
            tasks.seat(view, directory);
        }
    }

    pub fn begin_shutdown(&mut self, now: u64) {
        (self.is_stopping, self.stops_as_leader) = (true, self.cluster.in_office());
        self.cluster.begin_shutdown(now);
    }

    /// Follows up on changes of the log and the leader. Returns the end of an outgoing node that is no longer needed.
    pub fn review(&mut self, now: u64, raft: &Status) -> Option<Ended> {
        let (cx, cluster) = (&self.cx, &self.cluster);
        if self.is_stopping {
            self.stops_as_leader |= cluster.in_office();
            return cluster.may_exit().then_some(Ended::Stopped);
        }
        // From its first entry on, a missing log is a lost log.
        if self.founding && raft.born {
            match cx.disk.end_founding() {
                Ok(()) => self.founding = false,
                Err(why) => tracing::warn!("{why}"),
            }
        }
        let (leaving, leads) = (
            cx.commands.is_leaving(),
            cluster.leader() == Some(cx.config.token),
        );
        if std::mem::replace(&mut self.was_leader, leads) && !leads && !leaving {
            let successor = cluster
                .leader()
                .map_or("there is no leader".to_owned(), |leader| {
                    format!("node {leader} is the leader")
                });
            let term = cluster.highest_term();
            let text = format!("no longer the leader: in term {term}, {successor}");
            cx.alert(Alert::Deposed, &text);
        }
        let (asked, blocks) = (raft.asked_age_ms, cx.config.confirmations);
        let ended = self
            .lifecycle
            .removal(now, cluster, &raft.needed, asked, blocks)?;
        // A node that leaves may still have to refund its owner, and then stops by itself.
        if leaving {
            cx.commands.release();
        }
        (!leaving).then_some(ended)
    }

    /// Ends this incarnation, whose trading session is closed, when a restart is safe and affordable.
    pub fn restart(&self, now: u64, closed: &[Token], budget_wei: Option<u128>) -> Option<Ended> {
        let gas = self.cx.status.look(|status| status.gas)?;
        let restarts = !self.cx.commands.is_leaving()
            && self.lifecycle.should_restart(now, &self.cluster, closed)
            && synod_cluster::affords_restart(gas.election_wei, gas.balance_wei, budget_wei);
        restarts.then(|| {
            let why = "the cluster closed this node's trading session because the node was unreachable for too long";
            self.cx.say(Severity::Warn, &format!("restarting: {why}"));
            Ended::Anew(why.to_owned())
        })
    }

    pub fn call(&mut self, now: u64, reply: Reply) {
        if self.caller.is_some() {
            let busy = "another election request is already in progress";
            return drop(reply.send(Err(busy.to_owned())));
        }
        self.cluster.handle(now, Event::CallElection);
        self.caller = Some(reply);
    }

    pub fn accept_loss(&mut self) -> Result<String, String> {
        if !self.cluster.accept_loss() {
            return Err(messages::NOTHING_LOST.to_owned());
        }
        self.cx.say(Severity::Warn, messages::LOSS_ACCEPTED);
        Ok(messages::LOSS_ACCEPTED.to_owned())
    }

    /// The core's next effect. After the last one, a request for an election that no notice has answered is under way.
    pub fn poll(&mut self) -> Option<Effect> {
        let effect = self.cluster.poll();
        if effect.is_none() && !self.cluster.is_calling() {
            self.reply(Ok("an election is in progress"));
        }
        if matches!(effect, Some(Effect::Notice(Notice::Unmuted(_))))
            && let Err(why) = self.cx.disk.end_refilling()
        {
            tracing::warn!("{why}");
        }
        effect
    }

    pub fn report(&mut self, notice: &Notice) {
        self.cx.metrics.trace.notice(notice);
        let (severity, text) = messages::of_cluster(self.cluster.leader(), notice);
        let in_round = messages::of_round(notice).filter(|_| self.cluster.round() > 0);
        let text = in_round.map_or(text, str::to_owned);
        match notice {
            Notice::Suspected(token) => self.cx.alert(Alert::Suspected(*token), &text),
            Notice::OlderDisk { token, .. } => self.cx.alert(Alert::OlderDisk(*token), &text),
            // A member falls silent when the contract ends its registration.
            Notice::Failed(_) | Notice::Left(_) => self.cx.polls.ask(),
            Notice::HandsOver { .. } => self.reply(Ok(&text)),
            Notice::CallRefused(_) => self.reply(Err(&text)),
            _ => {}
        }
        self.cx.say(severity, &text);
    }

    fn reply(&mut self, outcome: Result<&str, &str>) {
        if let Some(caller) = self.caller.take() {
            drop(caller.send(outcome.map(str::to_owned).map_err(str::to_owned)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::testing::empty_state;
    use crate::driver::testing::{Fixture, ME, ONE, THREE, led_by, view};
    use futures_util::FutureExt;
    use synod_wire::Term;
    use tokio::sync::oneshot;

    #[test]
    fn fencing_follows_the_contract_and_a_deposed_leader_raises_an_alert() {
        let (node, raft) = (Fixture::new(), Status::default());
        let mut alerts = node.cx.commands.notifier.alerts();
        let mut election = node.election(&led_by(ME));
        assert_eq!(election.review(0, &raft), None);
        let mut next = led_by(THREE);
        (next.term, next.members[0].seated) = (Term(2), false);
        election.cluster.handle(10, Event::Chain(next.clone()));
        election.tick(10, &next, &raft, &empty_state());
        election.update_fencing(10, &next, &raft, BTreeMap::new);
        let standing = node.cx.gate.read(Clone::clone);
        assert_eq!((standing.term, standing.leader), (Term(2), Some(THREE)));
        assert_eq!(standing.seated, [ME, THREE].into());
        assert!(standing.incarnations.contains_key(&ONE) && standing.pen_down);
        assert_eq!(election.review(10, &raft), None);
        assert_eq!(alerts.try_recv().unwrap().0, Alert::Deposed);
        assert_eq!(election.deadline(10), 30, "the leader is not heard yet");
    }

    #[test]
    fn removed_node_exits_but_a_leaving_node_is_only_released() {
        let (node, raft, mut removed) = (Fixture::new(), Status::default(), view());
        removed.members.remove(1);
        let mut election = node.election(&removed);
        election
            .lifecycle
            .observe(0, &election.cluster, &removed)
            .unwrap();
        assert!(matches!(election.review(0, &raft), Some(Ended::Fenced(_))));
        assert_eq!(node.cx.commands.released().now_or_never(), None);
        node.cx.commands.leave(true);
        assert!(election.writes_paused(0));
        assert_eq!(election.review(0, &raft), None);
        assert_eq!(node.cx.commands.released().now_or_never(), Some(()));
    }

    #[test]
    fn a_second_election_request_is_refused_and_the_first_is_answered() {
        let mut election = Fixture::new().election(&view());
        let [mut first, mut second] = [(); 2].map(|()| {
            let (reply, answer) = oneshot::channel();
            election.call(0, reply);
            answer
        });
        assert!(second.try_recv().unwrap().is_err());
        assert!(first.try_recv().is_err(), "not answered yet");
        while election.poll().is_some() {}
        assert!(first.try_recv().unwrap().is_ok());
    }
}
