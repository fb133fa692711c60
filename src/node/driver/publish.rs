//! What people are shown of the driver, twenty times a second at the most. Nothing decides by it.

use crate::clock::wall_seconds;
use crate::driver::Driver;
use crate::driver::stalls;
use crate::observe::alerts::Alert;
use crate::observe::messages;
use crate::observe::status::{LedgerStatus, Missing, PeerStatus, Phase};
use std::collections::BTreeMap;
use synod_cluster::{Health, Stall};
use synod_wire::Token;

/// How often the facts for people are renewed.
const PUBLISH_EVERY_MS: u64 = 50;

impl Driver {
    pub(crate) fn publish(&mut self) {
        let now = self.clock.now_ms();
        if now >= self.published_at + PUBLISH_EVERY_MS {
            // what is shown in between, trade by trade, is no reason to look at the rest later
            self.published_at = now;
            self.keep_told();
            self.watch_disk();
            self.watch_alarms();
            self.publish_now();
        }
    }

    /// A moment after people have heard it, for all trades of that moment: whoever dies in between tells them again.
    pub(crate) fn keep_told(&mut self) {
        if let Some(index) = self.told.take() {
            self.disk.keep_told(index);
        }
    }

    /// A full disk is told once, and so is its end.
    fn watch_disk(&self) {
        let now = self.engine.view().full;
        let before = self
            .board
            .update(|facts| std::mem::replace(&mut facts.full, now.clone()));
        match (before, now) {
            (None, Some(why)) => {
                let text = messages::full(&why);
                self.desk.notifier.alert(Alert::DiskFull, &text);
                self.say(messages::Severity::Warn, &text);
            }
            (Some(_), None) => self.say(messages::Severity::Info, messages::ROOM),
            (None, None) | (Some(_), Some(_)) => {}
        }
    }

    /// An invented trade moves nothing, and people should know whom they have elected.
    fn watch_alarms(&mut self) {
        let alarms = &mut self.alarms;
        let news = self.engine.with_state(|state| alarms.look(state));
        self.metrics.show_alarms(self.alarms.counted());
        if let Some((leader, text)) = news {
            self.desk.notifier.alert(Alert::Alarm(leader), &text);
            self.say(messages::Severity::Warn, &text);
        }
    }

    pub(crate) fn publish_now(&mut self) {
        let muted = !self.cluster.mute().may_speak();
        let (listed, closed) = self.engine.with_state(|state| {
            let (ledger, accounts) = (&self.ledger, &state.accounts);
            (ledger.is_listed(accounts), ledger.is_closed(accounts))
        });
        let full = self.without_room(muted);
        let (phase, mut summary) = full.unwrap_or_else(|| self.sentence(muted, listed));
        if closed && phase == Phase::Serving {
            summary.push_str(messages::CLOSED);
        }
        match self.waits_for(phase, muted) {
            Some((stalled, missing)) if phase == Phase::Serving => {
                self.board.wait(stalled, missing)
            }
            Some((_, missing)) => self.board.wait(phase, missing),
            None => self.board.enter(phase, summary),
        }
        self.board.count_publication();
        let tolerance = self.cluster.rollback_tolerance();
        self.board.show_rollback_tolerance(tolerance);
        let leader = self.cluster.leader();
        let heard = if self.cluster.in_office() {
            Some(wall_seconds())
        } else {
            self.cluster
                .peers()
                .find(|(token, _, age, _)| Some(*token) == leader && *age != u64::MAX)
                .map(|(_, _, age, _)| wall_seconds() - age as f64 / 1_000.0)
        };
        self.board.update(|facts| {
            facts.incarnation = self.membership.incarnation;
            facts.view = Some(self.view.clone());
            facts.leader = leader;
            facts.in_office = self.cluster.in_office();
            facts.pen_down = self.pen_down();
            facts.muted = muted;
            facts.peers = self.peers();
            facts.leader_heard_at = heard.or(facts.leader_heard_at);
        });
        self.publish_trades();
    }

    /// The ledger's part alone: all that a trade changes, and a small part of the whole.
    pub(crate) fn publish_trades(&self) {
        let (reserved, promised) = self.engine.with_state(|state| {
            let (ledger, accounts) = (&self.ledger, &state.accounts);
            (
                ledger.reserved(accounts),
                ledger.promised(accounts).collect(),
            )
        });
        let contradictions = self.ledger.contradictions();
        let ledger = LedgerStatus {
            clock: self.ledger.clock().clone(),
            buffered: self.ledger.buffered() as u64,
            open: self.ledger.open().collect(),
            reserved,
            promised,
            stats: self.ledger.stats(),
            contradictions: contradictions
                .map(|(token, proof)| (token, proof.clone()))
                .collect(),
        };
        self.board.update(|facts| facts.ledger = ledger);
    }

    /// Whom the contract has ended has more to say than that.
    fn without_room(&self, muted: bool) -> Option<(Phase, String)> {
        let why = self
            .engine
            .view()
            .full
            .filter(|_| self.outgoing.is_none())?;
        if muted {
            let text = format!("recovering, but cannot catch up because the disk is full ({why})");
            return Some((Phase::Joining, text));
        }
        Some((Phase::ReadOnly, messages::full(&why)))
    }

    fn peers(&self) -> BTreeMap<Token, PeerStatus> {
        let peers = self.cluster.peers().map(|(token, health, age, beat)| {
            let fact = PeerStatus {
                health,
                age_ms: (age != u64::MAX).then_some(age),
                beat: beat.cloned(),
            };
            (token, fact)
        });
        peers.collect()
    }

    /// What keeps writes from committing, and the phase that this means for a node that would be serving.
    fn waits_for(&mut self, phase: Phase, muted: bool) -> Option<(Phase, Missing)> {
        // Before the first election, the summary names the founders that are missing.
        let stall = self.cluster.stall();
        let stall = stall.filter(|_| self.view.elected_block != 0 && !self.view.lacks_founders());
        let lasting = self.stalls.lasting(self.clock.now_ms(), stall.clone());
        let has_stepped_down =
            self.cluster.won().is_some() && self.cluster.leader_gone() && !self.pen_down();
        let stall = if has_stepped_down { stall } else { lasting };
        if let Some(missing) = self.lacking(muted) {
            return Some((Phase::WaitingForMajority, missing));
        }
        if let Some(missing) = self.unled().filter(|_| phase == Phase::Serving) {
            return Some((Phase::ReadOnly, missing));
        }
        // A node that is catching up receives a snapshot, or waits to be added to the log.
        let is_worth_reporting = |stall: &Stall| match phase {
            Phase::Serving => true,
            Phase::Joining => *stall != Stall::LeaderUnreachable,
            _ => false,
        };
        let (phase, mut missing) = stalls::explain(&stall.filter(is_worth_reporting)?);
        if self.cluster.accepts_loss() {
            missing.remedy = messages::sentence(messages::LOSS_WAITS);
        } else if let Some(loss) = self.cluster.loss() {
            missing.remedy = messages::sentence(&messages::lost(loss));
        }
        Some((phase, missing))
    }

    /// Too few members are there, for people. Whoever is in office is followed by a majority, heard or not; whoever has no seat waits for
    /// something else.
    fn lacking(&mut self, muted: bool) -> Option<Missing> {
        let me = self.view.member(self.config.token);
        let counts = self.outgoing.is_none() && me.is_some_and(|m| m.seated);
        let failed: Vec<Token> = self
            .cluster
            .peers()
            .filter(|(_, health, ..)| *health == Health::Failed)
            .filter(|_| counts && !self.cluster.in_office())
            .map(|(token, ..)| token)
            .collect();
        let now = self.clock.now_ms();
        self.majority.look(now, &self.view, &failed, muted)
    }

    /// Without the chain a leader goes on; without both nobody can be elected, and nothing written.
    fn unled(&self) -> Option<Missing> {
        let silent = self.board.update(|facts| facts.chain_trouble.is_some());
        (silent && self.cluster.leader_gone()).then(|| Missing {
            what: "RPC endpoint",
            expected: format!("a response from {}", self.config.rpc_shown()),
            found: "no usable response (see chain.why in /status), and there is no leader"
                .to_owned(),
            remedy: messages::UNLED.to_owned(),
        })
    }

    /// `listed`: the log lists this session, so what it says in the ledger counts.
    fn sentence(&self, muted: bool, listed: bool) -> (Phase, String) {
        if self.outgoing.is_some() {
            let text = "the contract no longer lists this node; it only acts as a Raft voter until the other nodes \
                remove it";
            return (Phase::Fenced, text.to_owned());
        }
        let term = self.cluster.highest_term();
        let born = self.view.elected_block != 0;
        if self
            .view
            .member(self.config.token)
            .is_some_and(|m| !m.seated)
        {
            let text = "joining a running cluster: waiting for the leader to add this node to the log and make it \
                a voter";
            return (Phase::Joining, text.to_owned());
        }
        // before the log is born nobody is listed, and nobody waits for it
        let phase = if muted || (born && !listed) {
            Phase::Joining
        } else {
            Phase::Serving
        };
        if muted && self.cluster.accepts_loss() {
            return (phase, messages::LOSS_WAITS.to_owned());
        }
        if let Some(loss) = self.cluster.loss() {
            return (phase, messages::lost(loss));
        }
        if muted {
            let text = "recovering after a restart: catching up with the leader; cannot vote, sign or serve reads yet";
            return (phase, text.to_owned());
        }
        let text = match self.cluster.leader() {
            _ if self.cluster.in_office() => format!("leads term {term}"),
            Some(leader) if leader == self.config.token => {
                format!("elected for term {term}, becoming leader")
            }
            Some(leader) if self.cluster.leader_gone() => {
                format!("node {leader}, leader of term {term}, is gone: electing a new leader")
            }
            Some(leader) if phase == Phase::Joining => {
                format!(
                    "follows node {leader}, leader of term {term}; waiting for this session to be committed to the \
                     log"
                )
            }
            Some(leader) => format!("follows node {leader}, leader of term {term}"),
            None if self.view.lacks_founders() => {
                format!(
                    "waiting for {} founding members, {} are registered",
                    self.view.founders, self.view.seated_count
                )
            }
            None => format!("no leader since term {term}: electing one"),
        };
        (phase, text)
    }
}
