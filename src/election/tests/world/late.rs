//! Members that register after the bootstrap. The leader replicates the log to them, makes them voters one at a time
//! once they have caught up, and then has the contract seat them.

use crate::engine::Body;
use crate::notices::list;
use crate::world::{Due, Node, World};
use synod_election::{Cluster, Effect, Notice, seats_due};
use synod_wire::{Incarnation, Message, Token};

/// Between two `seat` transactions of one leader.
const SEAT_EVERY_MS: u64 = 500;

impl World {
    /// Adds a token whose node can be started.
    pub fn add(&mut self) -> Token {
        let token = Token(self.nodes.len() as u64 + 1);
        self.nodes.insert(token, Node::new());
        token
    }

    /// The owner of a dead node deactivates it.
    pub fn deactivate(&mut self, token: Token) {
        let node = self.node(token);
        assert!(node.cluster.is_none(), "only dead nodes are deactivated");
        (node.deactivated, node.boots_at) = (true, None);
        self.contract.deactivate(self.now, token);
        self.note(format!("contract: {token} is deactivated"));
    }

    /// At the leader, each tick: removes deactivated voters from the log, and adds members that have caught up.
    pub fn change_voters(&mut self, leader: Token) {
        let node = &self.nodes[&leader];
        let Some(cluster) = node
            .cluster
            .as_ref()
            .filter(|c| c.is_leading() && !node.paused)
        else {
            return;
        };
        let disk = &node.engine.disk;
        let (voters, written) = disk.voters();
        let own_term =
            disk.committed > 0 && disk.log[disk.committed - 1].raft_term == disk.raft_term;
        // One change at a time, and only after an entry of this leader's Raft term.
        if self.is_blind(leader) || written > disk.committed || !own_term || self.pen_down(leader) {
            return;
        }
        let is_member = |token: &Token| node.view.iter().any(|v| v.member(*token).is_some());
        if let Some(former) = voters.iter().find(|token| !is_member(token)) {
            let rest = voters.iter().copied().filter(|t| t != former).collect();
            return self.write_voters(leader, rest);
        }
        let Some(view) = &node.view else { return };
        if let Some(&token) = seats_due(view, |token| voters.contains(&token), None).first() {
            if self.now >= node.seat_due {
                let (incarnation, delay) = (node.incarnation, self.rng.between(10, 60));
                self.node(leader).seat_due = self.now + SEAT_EVERY_MS;
                self.later(delay, Due::Seat(leader, incarnation, token));
            }
            return;
        }
        let mut newcomers = view.members.iter().filter(|m| !m.seated).map(|m| m.token);
        let Some(token) = newcomers.find(|token| !voters.contains(token)) else {
            return;
        };
        let holds = node
            .engine
            .acks
            .get(&token)
            .is_some_and(|(len, _)| *len >= disk.committed);
        let speaks = |c: &Cluster| {
            c.peers()
                .any(|(t, _, _, beat)| t == token && beat.is_some_and(|b| !b.muted))
        };
        if holds && speaks(cluster) {
            let mut voters = voters.to_vec();
            voters.push(token);
            voters.sort();
            self.write_voters(leader, voters);
        }
    }

    fn write_voters(&mut self, leader: Token, voters: Vec<Token>) {
        self.note(format!(
            "{leader}: the log's voters shall be {}",
            list(&voters)
        ));
        self.node(leader).engine.append_own(Body::Voters(voters));
    }

    pub fn seat(&mut self, from: Token, incarnation: Incarnation, token: Token) {
        if self.contract.seat(self.now, from, incarnation, token) {
            self.note(format!("contract: {from} seats {token}"));
        }
        if self.nodes[&from].incarnation == incarnation {
            self.look_now(from);
        }
    }

    /// Whether this node has paused writes for a hand-over.
    pub fn pen_down(&self, token: Token) -> bool {
        self.nodes[&token]
            .cluster
            .as_ref()
            .is_some_and(Cluster::pen_down)
    }

    /// A node without a seat neither stands nor sends OK. It may sign as a voter of the log, but the
    /// contract would refuse a certificate with that ballot.
    pub fn check_unseated(&mut self, token: Token, effect: &Effect) {
        let takes_part = match effect {
            Effect::Elect(_) => true,
            Effect::Send { message, .. } => matches!(
                message,
                Message::BallotRequest { .. }
                    | Message::Election { .. }
                    | Message::Ok { .. }
                    | Message::CallElection { .. }
                    | Message::HandOver { .. }
                    | Message::Certificate { .. }
            ),
            Effect::Bootstrap(_)
            | Effect::Seek
            | Effect::StartTerm { .. }
            | Effect::LookAtChain
            | Effect::Baseline { .. }
            | Effect::Notice(_) => false,
        };
        if takes_part && !self.contract.is_seated(token) {
            self.violation(format!("{token} has no seat and takes part in an election"));
        }
    }

    /// Each boot gets at least one baseline, and then reports once that it is synchronized, after it has recovered.
    pub fn check_join(&mut self, token: Token, effect: &Effect) {
        let boot = (token, self.nodes[&token].incarnation);
        if let Effect::Baseline { leader, .. } = effect {
            self.judge.baselines.insert(boot, *leader);
        }
        let Effect::Notice(Notice::Synchronized { leader, .. }) = effect else {
            return;
        };
        if self.judge.baselines.get(&boot) != Some(leader) {
            self.violation(format!(
                "{token} is synchronized with {leader}, which did not answer it"
            ));
        }
        if !self.judge.synchronized.insert(boot) {
            self.violation(format!("{token} is synchronized twice"));
        }
    }
}
