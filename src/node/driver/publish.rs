//! Publishes the status snapshot that the API, the metrics and the watchdog read. No protocol decision depends on it.

use crate::clock::{unix_seconds, wall_seconds};
use crate::driver::alarms::Alarms;
use crate::driver::anchor_alerts;
use crate::driver::causes::Causes;
use crate::driver::context::{Applied, Context};
use crate::driver::loss;
use crate::driver::quorum::Majority;
use crate::driver::stalls::{self, Stalls};
use crate::observe::alerts::Alert;
use crate::observe::messages::{self, Severity};
use crate::observe::status::{Missing, PeerStatus, Phase, StatusSnapshot};
use std::sync::Arc;
use synod_election::{Cluster, Health, Loss, Stall};
use synod_wire::{ChainView, Token};

/// The shortest time between two publications.
const PUBLISH_EVERY_MS: u64 = 50;
/// A status that seems unchanged is published again this long after that.
const CONFIRMED_MAX_MS: u64 = 1_000;

pub(super) struct Observed<'a> {
    pub me: Token,
    pub cluster: &'a Cluster,
    pub view: &'a ChainView,
    /// The contract has removed this node.
    pub outgoing: bool,
    pub writes_paused: bool,
    /// Why the log cannot be written.
    pub disk_full: Option<String>,
    /// Why the log has stopped for good.
    pub fault: Option<String>,
    /// The log lists this node's trading session.
    pub listed: bool,
    /// The log has closed it.
    pub closed: bool,
}

pub(super) struct Publisher {
    pub cx: Arc<Context>,
    next_at: u64,
    /// The snapshot may be out of date.
    postponed: bool,
    majority: Majority,
    stalls: Stalls,
    causes: Causes,
    alarms: Alarms,
}

impl Publisher {
    pub(super) fn new(cx: Arc<Context>) -> Self {
        let fail_ms = cx.config.timing.fail_ms;
        Self {
            cx,
            next_at: 0,
            postponed: true,
            majority: Majority::new(fail_ms),
            stalls: Stalls::new(2 * fail_ms),
            causes: Causes::default(),
            alarms: Alarms::default(),
        }
    }

    /// Call after anything has happened. A publication that is not due yet gets a deadline.
    pub(super) fn is_due(&mut self, now: u64) -> bool {
        self.postponed = now < self.next_at;
        if !self.postponed {
            self.next_at = now + PUBLISH_EVERY_MS;
        }
        !self.postponed
    }

    /// Makes [`Self::confirm`] fail until the next publication.
    pub(super) fn invalidate(&mut self) {
        self.postponed = true;
    }

    /// Returns true if the status shows a healthy cluster, and the core still agrees with it. Only the peers' ages are
    /// then updated, which allocates nothing. In any other state a timer may change the status.
    pub(super) fn confirm(&self, now: u64, cluster: &Cluster) -> bool {
        let status = &self.cx.status;
        let is_current = !self.postponed
            && now < self.next_at + CONFIRMED_MAX_MS
            && status.sees_commits()
            && cluster.stall().is_none()
            && cluster.mute().may_speak()
            && self.cx.gate.paused().is_none()
            && status.can_elect_without_chain() == cluster.can_elect_without_chain()
            && status.update(|snapshot| update_ages(snapshot, cluster));
        if is_current {
            // The watchdog counts these as signs of life.
            status.count_publication();
        }
        is_current
    }

    pub(super) fn deadline(&self) -> Option<u64> {
        self.postponed.then_some(self.next_at)
    }

    pub(super) fn publish(&mut self, now: u64, node: &Observed, log: &impl Applied) {
        self.report_disk(node.disk_full.as_ref());
        self.report_alarms(log);
        let cluster = node.cluster;
        let muted = !cluster.mute().may_speak();
        let (phase, mut summary) = node
            .full_disk(muted)
            .unwrap_or_else(|| node.summary(&self.cx, muted));
        if node.closed && phase == Phase::Serving {
            summary.push_str(messages::CLOSED);
        }
        let waits_for = self.waits_for(now, node, phase, muted).or_else(|| {
            let reason = self.cx.gate.paused().filter(|_| phase == Phase::Serving)?;
            Some((Phase::ReadOnly, anchor_alerts::missing_anchor(reason)))
        });
        let status = &self.cx.status;
        // Whatever else a node with a stopped log sees follows from that.
        let (phase, waits_for) = match node.fault.as_deref().filter(|_| !node.outgoing) {
            Some(why) => (
                Phase::ReadOnly,
                Some((Phase::ReadOnly, stalls::stopped_log(why))),
            ),
            None => (phase, waits_for),
        };
        match waits_for {
            Some((stalled, missing)) if phase == Phase::Serving => status.wait(stalled, missing),
            Some((_, missing)) => status.wait(phase, missing),
            None => status.enter(phase, summary),
        }
        status.count_publication();
        status.show_window(cluster.can_elect_without_chain());
        status.show_commits(cluster.stall().is_none() && node.disk_full.is_none());
        status.show_rollback_tolerance(cluster.rollback_tolerance());
        let peers = cluster.peers().map(|(token, health, age, beat)| {
            let peer = PeerStatus {
                health,
                age_ms: (age != u64::MAX).then_some(age),
                has_left: cluster.has_left(token),
                beat: beat.cloned(),
            };
            (token, peer)
        });
        status.update(|status| {
            status.incarnation = self.cx.incarnation;
            status.view = Some(node.view.clone());
            status.leader = cluster.leader();
            status.is_leading = cluster.is_leading();
            status.pen_down = node.writes_paused;
            status.muted = muted;
            status.peers = peers.collect();
            update_leader_heard_at(status);
        });
        status.remember_api_addresses();
    }

    fn report_disk(&self, full: Option<&String>) {
        let status = &self.cx.status;
        let before = status.update(|status| std::mem::replace(&mut status.full, full.cloned()));
        match (before, full) {
            (None, Some(why)) => {
                let text = messages::full(why);
                self.cx.alert(Alert::DiskFull, &text);
                self.cx.say(Severity::Warn, &text);
            }
            (Some(_), None) => self.cx.say(Severity::Info, messages::ROOM),
            (None, None) | (Some(_), Some(_)) => {}
        }
    }

    fn report_alarms(&mut self, log: &impl Applied) {
        let newest = log.read_local(|state| self.alarms.look(state));
        self.cx.metrics.show_alarms(self.alarms.counted());
        if let Some((leader, text)) = newest {
            self.cx.alert(Alert::Alarm(leader), &text);
            self.cx.say(Severity::Warn, &text);
        }
    }

    /// What keeps writes from committing, and the phase that this means for a node that would be serving.
    fn waits_for(
        &mut self,
        now: u64,
        node: &Observed,
        phase: Phase,
        muted: bool,
    ) -> Option<(Phase, Missing)> {
        let (cluster, view) = (node.cluster, node.view);
        // Before the first election, the summary names the founders that are missing.
        let stall = cluster.stall();
        let stall = stall.filter(|_| view.elected_block != 0 && !view.lacks_founders());
        let lasting = self.stalls.lasting(now, stall.clone());
        let has_stepped_down =
            cluster.won().is_some() && cluster.leader_gone() && !node.writes_paused;
        let stall = if has_stepped_down { stall } else { lasting };
        if let Some(missing) = self.majority.look(now, view, &node.failed_peers(), muted) {
            return Some((Phase::WaitingForMajority, missing));
        }
        if let Some(missing) = self
            .missing_chain(cluster)
            .filter(|_| phase == Phase::Serving)
        {
            return Some((Phase::ReadOnly, missing));
        }
        // A lost log has its own message, and so have a restored one and an owner's decision.
        if let Some(check) = cluster.missing_anchor()
            && !cluster.accepts_loss()
            && cluster.loss() != Some(Loss::NoLog)
            && !(muted && self.cx.holds_backup)
            && let Some(missing) = anchor_alerts::missing_log(check)
        {
            return Some((Phase::WaitingForMajority, missing));
        }
        // A node that is catching up receives a snapshot, or waits to be added to the log.
        let is_worth_reporting = |stall: &Stall| match phase {
            Phase::Serving => true,
            Phase::Joining => *stall != Stall::LeaderUnreachable,
            _ => false,
        };
        let stall = stall.filter(is_worth_reporting)?;
        let (phase, mut missing) = stalls::explain(&stall);
        if stall == Stall::NoLeader && cluster.loss().is_none() {
            let cause = self.missing_chain(cluster);
            if let Some(cause) = cause.or_else(|| self.causes.find(&self.cx, view, unix_seconds()))
            {
                return Some((phase, cause));
            }
        }
        stalls::name_stopped_voters(&mut missing, &self.cx.status.conditions());
        if cluster.accepts_loss() {
            missing.remedy = messages::sentence(messages::LOSS_WAITS);
        } else if let Some(loss) = cluster.loss() {
            missing.remedy = messages::sentence(&loss::advice(loss, cluster, self.cx.holds_backup));
        } else if muted && self.cx.holds_backup && matches!(stall, Stall::ColdStart { .. }) {
            missing.remedy = messages::sentence(messages::BACKUP_WAITS);
        }
        Some((phase, missing))
    }

    /// A leader continues without the chain, but none can be elected without it.
    fn missing_chain(&self, cluster: &Cluster) -> Option<Missing> {
        let silent = self.cx.status.look(|status| status.chain_trouble.is_some());
        (silent && cluster.leader_gone() && !cluster.can_elect_without_chain()).then(|| Missing {
            what: Missing::RPC,
            expected: format!("a response from {}", self.cx.config.rpc_shown()),
            found: "no usable response (see chain.why in /status), and there is no leader"
                .to_owned(),
            remedy: messages::UNLED.to_owned(),
        })
    }
}

/// Returns false unless the snapshot shows a serving node with live peers, and only their ages have changed.
fn update_ages(snapshot: &mut StatusSnapshot, cluster: &Cluster) -> bool {
    let is_same = snapshot.phase == Phase::Serving
        && !snapshot.pen_down
        && (snapshot.leader, snapshot.is_leading) == (cluster.leader(), cluster.is_leading())
        && snapshot.peers.len() == cluster.peers().count();
    let update = |(token, health, age, beat)| {
        snapshot.peers.get_mut(&token).is_some_and(|peer| {
            peer.age_ms = (age != u64::MAX).then_some(age);
            [health, peer.health] == [Health::Alive; 2] && peer.beat.as_ref() == beat
        })
    };
    let is_same = is_same && cluster.peers().all(update);
    if is_same {
        update_leader_heard_at(snapshot);
    }
    is_same
}

fn update_leader_heard_at(snapshot: &mut StatusSnapshot) {
    let silent_ms = || snapshot.peers.get(&snapshot.leader?)?.age_ms;
    if let Some(age_ms) = snapshot.is_leading.then_some(0).or_else(silent_ms) {
        snapshot.leader_heard_at = Some(wall_seconds() - age_ms as f64 / 1_000.0);
    }
}

impl Observed<'_> {
    /// Empty at the leader, which has a quorum by definition, and at a node that waits for its seat.
    fn failed_peers(&self) -> Vec<Token> {
        let votes = !self.outgoing && self.view.member(self.me).is_some_and(|m| m.seated);
        let counts = votes && !self.cluster.is_leading();
        let peers = self.cluster.peers();
        let failed = peers.filter(|(_, health, ..)| counts && *health == Health::Failed);
        failed.map(|(token, ..)| token).collect()
    }

    /// An outgoing node reports its removal instead.
    fn full_disk(&self, muted: bool) -> Option<(Phase, String)> {
        let why = self.disk_full.as_ref().filter(|_| !self.outgoing)?;
        if muted {
            let text = format!("recovering, but cannot catch up because the disk is full ({why})");
            return Some((Phase::Joining, text));
        }
        Some((Phase::ReadOnly, messages::full(why)))
    }

    fn summary(&self, cx: &Context, muted: bool) -> (Phase, String) {
        if self.outgoing {
            let text = "the contract no longer lists this node; it only acts as a Raft voter until the other nodes \
                remove it";
            return (Phase::Fenced, text.to_owned());
        }
        let term = self.cluster.highest_term();
        let bootstrapped = self.view.elected_block != 0;
        if self.view.member(self.me).is_some_and(|m| !m.seated) {
            let text = "joining a running cluster: waiting for the leader to add this node to the log and make it \
                a voter";
            return (Phase::Joining, text.to_owned());
        }
        // Before the bootstrap, the log lists no session.
        let phase = if muted || (bootstrapped && !self.listed) {
            Phase::Joining
        } else {
            Phase::Serving
        };
        if muted && self.cluster.accepts_loss() {
            return (phase, messages::LOSS_WAITS.to_owned());
        }
        if let Some(loss) = self.cluster.loss() {
            return (phase, loss::advice(loss, self.cluster, cx.holds_backup));
        }
        if muted {
            let text = "recovering after a restart: catching up with the leader; cannot vote, sign or serve reads yet";
            return (phase, text.to_owned());
        }
        let text = match self.cluster.leader() {
            _ if self.cluster.is_leading() => format!("leads term {term}"),
            Some(leader) if leader == self.me => {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::testing::{Everybody, Fixture, ME, ONE, THREE};
    use crate::driver::testing::{empty_state, heartbeat, key, led_by, view};
    use synod_election::{Event, RaftStatus};
    use synod_wire::signed::{FrameSigner, Opener, Windows};
    use synod_wire::{Incarnation, Message, Term};

    /// Both peers send a heartbeat with this commit index, and the core ticks.
    fn hear_peers(node: &Fixture, cluster: &mut Cluster, now: u64, committed: u64) {
        let (id, mut message) = (node.cx.config.cluster(), heartbeat());
        if let Message::Heartbeat(beat) = &mut message {
            beat.committed = committed;
        }
        for peer in [ONE, THREE] {
            let bytes = FrameSigner::new(id, peer, Incarnation(1)).sign(&key(), None, &message);
            let opener = Opener {
                cluster: id,
                me: ME,
            };
            let frame = opener.open(&bytes, &Everybody, &mut Windows::default());
            cluster.handle(now, Event::Frame(frame.unwrap()));
        }
        let facts = RaftStatus {
            bootstrapped: true,
            append_age_ms: Some(0),
            log_term: Some((Term(1), ONE)),
            ..RaftStatus::default()
        };
        cluster.handle(now + 7, Event::Tick(facts));
    }

    #[test]
    fn a_healthy_status_is_kept_for_a_second_unless_something_changes() {
        let (node, view) = (Fixture::new(), led_by(ONE));
        let (mut cluster, mut publisher) = (node.cluster(&view), Publisher::new(node.cx()));
        hear_peers(&node, &mut cluster, 0, 0);
        assert!(!publisher.confirm(10, &cluster) && publisher.is_due(10));
        let observed = Observed {
            me: ME,
            cluster: &cluster,
            view: &view,
            outgoing: false,
            writes_paused: false,
            disk_full: None,
            fault: None,
            listed: true,
            closed: false,
        };
        publisher.publish(10, &observed, &empty_state());
        node.cx.status.update(|it| it.leader_heard_at = None);
        hear_peers(&node, &mut cluster, 100, 0);
        assert!(publisher.confirm(110, &cluster));
        assert!(node.cx.status.read().leader_heard_at.is_some());
        assert_eq!(node.cx.status.publications(), 2);
        assert!(!publisher.confirm(1_100, &cluster));
        hear_peers(&node, &mut cluster, 200, 1);
        assert!(!publisher.confirm(210, &cluster), "a peer has advanced");
        hear_peers(&node, &mut cluster, 300, 0);
        assert!(publisher.confirm(310, &cluster));
        publisher.invalidate();
        assert!(!publisher.confirm(310, &cluster));
    }

    #[test]
    fn a_postponed_publication_has_a_deadline_and_an_idle_publisher_has_none() {
        let mut publisher = Publisher::new(Fixture::new().cx());
        assert!(publisher.is_due(100));
        assert_eq!(publisher.deadline(), None);
        assert!(!publisher.is_due(120));
        assert_eq!(publisher.deadline(), Some(150));
        assert!(publisher.is_due(150));
        assert_eq!(publisher.deadline(), None);
    }

    #[test]
    fn a_full_disk_is_reported_once_and_removal_takes_precedence() {
        let node = Fixture::new();
        let (cluster, view) = (node.cluster(&view()), view());
        let mut publisher = Publisher::new(node.cx());
        let mut phase = |full: bool, outgoing| {
            let observed = Observed {
                me: ME,
                cluster: &cluster,
                view: &view,
                outgoing,
                writes_paused: false,
                disk_full: full.then(|| "quota".to_owned()),
                fault: None,
                listed: true,
                closed: false,
            };
            publisher.publish(0, &observed, &empty_state());
            node.cx.status.read().phase
        };
        assert_eq!(phase(false, false), Phase::Serving);
        assert_eq!(phase(true, false), Phase::ReadOnly);
        assert_eq!(phase(true, true), Phase::Fenced);
        assert_eq!(phase(false, false), Phase::Serving);
        assert_eq!(node.lines_with("quota"), 1);
        assert_eq!(node.lines_with(messages::ROOM), 1);
        assert_eq!(node.cx.status.publications(), 4);
    }
}
