//! Nodes, time and the network. Each `step` of ten milliseconds delivers what is due, ticks the state machines,
//! performs their effects, and checks the invariants.

use crate::clocks::Clocks;
use crate::contract::{Contract, DOMAIN};
use crate::engine::{Body, Disk, Engine, Entry};
use crate::judge::Checker;
use crate::notices::{list, notices};
use crate::progress::Clients;
use crate::rng::TestRng;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use synod_election::{
    Cluster, Effect, Event, Identity, Link, Mute, Notice, RollbackTolerance, Settings,
};
use synod_wire::{
    Authentic, Certificate, ChainView, Incarnation, LogPosition, Message, SessionKey, Term, Token,
};

pub const STEP_MS: u64 = 10;
const POLL_MS: u64 = 250;
const RAFT_HEARTBEAT_MS: u64 = 50;

/// Faults that are switched on in the model, never in the code under test.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Bugs {
    pub gate_ignores_promise: bool,
    pub restarts_unmuted: bool,
    pub leader_keeps_writing: bool,
    /// Elections ignore log positions, so the highest id ranks first.
    pub rank_is_the_id: bool,
    /// A deposed leader keeps leading, and every fence admits it.
    pub terms_are_not_compared: bool,
    /// The contract counts one seat, so one ballot is a majority.
    pub one_ballot_elects: bool,
    /// A follower compares entries with its own clock, and not with what the log says already.
    pub only_the_clock_counts: bool,
    /// The engine reports every entry as synced and applied, even while its disk hangs.
    pub disk_faults_are_hidden: bool,
    /// Every link probe succeeds.
    pub probes_always_succeed: bool,
    /// Nodes run with rollback tolerance 0, whatever is configured.
    pub tolerance_is_ignored: bool,
}

pub struct Node {
    pub cluster: Option<Cluster>,
    pub incarnation: Incarnation,
    pub session: Arc<SessionKey>,
    pub engine: Engine,
    /// An older state of the disk.
    pub backup: Disk,
    pub view: Option<ChainView>,
    /// Boot and number of each member's newest heartbeat.
    pub beats: BTreeMap<Token, (Incarnation, u64)>,
    pub look_due: u64,
    /// As leader: when the next seat is asked for.
    pub seat_due: u64,
    pub probe_due: u64,
    pub probing: BTreeSet<Token>,
    pub paused: bool,
    pub rpc_down: bool,
    /// Its wallet is empty.
    pub broke: bool,
    /// Its Raft hangs: the node sends heartbeats, but does not lead.
    pub hung: bool,
    /// Its owner deactivated it. It never starts again.
    pub deactivated: bool,
    pub boots_at: Option<u64>,
    pub clocks: Clocks,
}

#[expect(clippy::large_enum_variant, reason = "most events are frames")]
pub enum Due {
    /// The recipient, a number that only grows, and the frame.
    Frame(Token, u64, Authentic<Message>),
    View(Token, Incarnation, ChainView),
    Submit(Token, Incarnation, Certificate),
    Mined(Token, Incarnation, Term, bool),
    CannotPay(Token, Incarnation, Term),
    /// The result of a probe: from whom, and to whom.
    Probe(Token, Incarnation, Token, Link),
    /// The leader asks the contract to seat a member.
    Seat(Token, Incarnation, Token),
}

pub struct Network {
    pub loss_percent: u64,
    pub delay_max_ms: u64,
    /// Pairs, lower token first.
    pub udp_cut: BTreeSet<(Token, Token)>,
    pub links_cut: BTreeSet<(Token, Token)>,
    /// (from, to): no packet passes in this direction. Datagrams still pass the other way, but TCP needs both.
    pub one_way: BTreeSet<(Token, Token)>,
}

pub struct World {
    pub now: u64,
    pub nodes: BTreeMap<Token, Node>,
    pub contract: Contract,
    pub network: Network,
    pub bugs: Bugs,
    pub rng: TestRng,
    pub judge: Checker,
    pub settings: Settings,
    pub tolerance: RollbackTolerance,
    pub clients: Clients,
    /// Transcripts omit routine notices.
    pub brief: bool,
    /// Readable history.
    pub trace: Vec<String>,
    pub diverged: u64,
    pub last_join_response: BTreeMap<Token, Authentic<Message>>,
    pub due: BTreeMap<(u64, u64), Due>,
    pub sequence: u64,
    /// The number of writes that clients have requested.
    pub writes: u64,
    /// When somebody last signed for another node.
    pub signed_at: Option<u64>,
    /// The number of frames that each node has sent. A broadcast counts once.
    pub frames: BTreeMap<Token, u64>,
    pub signed_frames: BTreeMap<(Token, u64, u8, Vec<u8>), Authentic<Message>>,
}

impl Node {
    pub fn new() -> Self {
        Self {
            cluster: None,
            incarnation: Incarnation(0),
            session: session(Token(0), Incarnation(0)),
            engine: Engine::default(),
            backup: Disk::default(),
            view: None,
            beats: BTreeMap::new(),
            look_due: 0,
            seat_due: 0,
            probe_due: 0,
            probing: BTreeSet::new(),
            paused: false,
            rpc_down: false,
            broke: false,
            hung: false,
            deactivated: false,
            boots_at: None,
            clocks: Clocks::default(),
        }
    }
}

pub fn pair(a: Token, b: Token) -> (Token, Token) {
    (a.min(b), a.max(b))
}

impl World {
    /// `n` registered tokens, no node started; a network without loss and 5 ms of delay.
    pub fn new(n: u64, seed: u64) -> Self {
        Self {
            now: 1_000,
            nodes: (1..=n).map(|token| (Token(token), Node::new())).collect(),
            contract: Contract::new(n),
            network: Network {
                loss_percent: 0,
                delay_max_ms: 5,
                udp_cut: BTreeSet::new(),
                links_cut: BTreeSet::new(),
                one_way: BTreeSet::new(),
            },
            bugs: Bugs::default(),
            rng: TestRng::new(seed),
            judge: Checker::default(),
            settings: Settings::lan(),
            tolerance: RollbackTolerance::Disks(0),
            clients: Clients::default(),
            brief: false,
            trace: Vec::new(),
            diverged: 0,
            last_join_response: BTreeMap::new(),
            due: BTreeMap::new(),
            sequence: 0,
            writes: 0,
            signed_at: None,
            frames: BTreeMap::new(),
            signed_frames: BTreeMap::new(),
        }
    }

    pub fn node(&mut self, token: Token) -> &mut Node {
        self.nodes
            .get_mut(&token)
            .expect("the world has this token")
    }

    pub fn tokens(&self) -> Vec<Token> {
        self.nodes.keys().copied().collect()
    }

    pub fn all_but(&self, token: Token) -> Vec<Token> {
        self.nodes.keys().copied().filter(|t| *t != token).collect()
    }

    pub fn advance(&mut self, ms: u64) {
        let end = self.now + ms;
        while self.now < end {
            self.step();
        }
    }

    fn step(&mut self) {
        self.now += STEP_MS;
        for token in self.tokens() {
            self.boot_if_due(token);
            self.look_if_due(token);
        }
        while let Some(entry) = self.due.first_entry().filter(|e| e.key().0 <= self.now) {
            let due = entry.remove();
            self.arrive(due);
        }
        for token in self.tokens() {
            self.tick(token);
        }
        self.check_now();
        self.acknowledge_writes();
    }

    // ---- what happens to nodes

    pub fn start(&mut self, token: Token) {
        let now = self.now;
        let node = self.node(token);
        node.boots_at = (!node.deactivated).then_some(now);
    }

    pub fn kill(&mut self, token: Token) {
        let node = self.node(token);
        node.cluster = None;
        node.view = None;
        node.paused = false;
        node.hung = false;
        node.boots_at = None;
        let disk = std::mem::take(&mut node.engine).crash();
        node.engine.disk = disk;
        self.note(format!("{token}: killed"));
    }

    /// Registers again and starts the node. It waits while the chain is unreachable.
    fn boot_if_due(&mut self, token: Token) {
        let now = self.now;
        let node = &self.nodes[&token];
        if node.boots_at.is_none_or(|at| now < at) || self.is_blind(token) {
            return;
        }
        let next = Incarnation(node.incarnation.0 + 1);
        let session = session(token, next);
        let (incarnation, vacated) = self.contract.register(now, token, session.public());
        let view = self.contract.read(now);
        assert_eq!(incarnation, next, "one registration per boot");
        if view.elected_block == 0 {
            self.node(token).engine.disk.founding = true;
        }
        let restarted = view.elected_block != 0 && !self.bugs.restarts_unmuted;
        let disk = &mut self.node(token).engine.disk;
        disk.refilling |=
            restarted && disk.log.is_empty() && !disk.founding && incarnation > Incarnation(1);
        let lost = disk.refilling;
        let mut nonce = [0; 16];
        nonce[..8].copy_from_slice(&token.0.to_be_bytes());
        nonce[8..].copy_from_slice(&incarnation.0.to_be_bytes());
        let me = Identity {
            token,
            incarnation,
            registered_term: view.term,
            restarted,
            founder: self.nodes[&token].engine.disk.is_founders(),
            lost,
            session: Arc::clone(&session),
            domain: DOMAIN,
            nonce,
            http: format!("127.0.0.1:{}", 8_080 + token.0),
            held: self.nodes[&token].engine.disk.position(),
        };
        let clock = self.monotonic_ms(token);
        let mut cluster = Cluster::new(self.settings.clone(), me, clock);
        if self.bugs.tolerance_is_ignored {
            cluster.set_rollback_tolerance(RollbackTolerance::Disks(0));
        } else {
            cluster.set_rollback_tolerance(self.tolerance);
        }
        cluster.handle(clock, Event::Chain(view.clone()));
        let node = self.node(token);
        node.boots_at = None;
        node.incarnation = incarnation;
        node.session = session;
        node.view = Some(view);
        node.beats.clear();
        node.probing.clear();
        node.cluster = Some(cluster);
        let end = if vacated { ", its office ends" } else { "" };
        self.note(format!(
            "{token}: registers, incarnation {incarnation}{end}"
        ));
    }

    pub fn look_now(&mut self, token: Token) {
        self.node(token).look_due = self.now;
    }

    fn look_if_due(&mut self, token: Token) {
        let now = self.now;
        let (blind, node) = (self.is_blind(token), &self.nodes[&token]);
        let down = blind || node.paused || node.cluster.is_none();
        let silent = blind && !node.paused && node.cluster.is_some();
        let incarnation = node.incarnation;
        if now < node.look_due {
            return;
        }
        self.node(token).look_due = now + POLL_MS;
        if silent {
            self.tell(token, Event::ChainSilent);
        }
        if !down {
            let mut view = self.contract.read(now);
            if self.bugs.one_ballot_elects && !view.founding {
                view.seated_count = 1;
            }
            let delay = self.rng.between(5, 30);
            self.later(delay, Due::View(token, incarnation, view));
        }
    }

    fn tick(&mut self, token: Token) {
        let (now, clock) = (self.now, self.monotonic_ms(token));
        let fail_ms = self.settings.fail_ms;
        let bugs = self.bugs;
        let node = self.node(token);
        let Some(cluster) = &mut node.cluster else {
            return;
        };
        if node.paused {
            return;
        }
        let was = cluster.mute();
        if clock >= cluster.deadline() {
            let mark = node.view.as_ref().map(|v| v.anchor).unwrap_or_default();
            let mut facts = node.engine.facts(now, token, fail_ms, mark);
            facts.stalled |= facts.leading && node.hung;
            facts.leading &= !node.hung;
            if bugs.disk_faults_are_hidden {
                (facts.position, facts.applied) = (node.engine.disk.position(), facts.committed);
            }
            if bugs.rank_is_the_id {
                facts.position = LogPosition::default();
            }
            cluster.handle(clock, Event::Tick(facts));
        }
        self.perform(token, was);
        self.probe_links(token);
        let node = self.node(token);
        if node.engine.leads && !node.hung && now >= node.engine.beat_due {
            node.engine.beat_due = now + RAFT_HEARTBEAT_MS;
            self.append_to_all(token);
        }
        self.change_voters(token);
    }

    // ---- effects

    pub fn perform(&mut self, token: Token, was: Mute) {
        while let Some(effect) = self
            .node(token)
            .cluster
            .as_mut()
            .and_then(|cluster| cluster.poll())
        {
            self.check_muted_signer(token, was, &effect);
            self.check_unseated(token, &effect);
            self.check_join(token, &effect);
            match effect {
                Effect::Send { to, message } => {
                    if let Message::BallotRefused { reason, .. } = &message {
                        let to = to.unwrap_or_default();
                        self.note(format!("{token}: refuses {to} its ballot: {reason:?}"));
                    }
                    self.see_ballot(token, &message);
                    self.send(token, to, &message);
                }
                Effect::Elect(certificate) => self.elect(token, certificate),
                Effect::Bootstrap(members) => self.birth(token, members),
                Effect::Seek => {
                    if !self.nodes[&token].hung {
                        self.seek(token);
                    }
                }
                Effect::StartTerm {
                    term,
                    voted_muted,
                    recovered,
                } => {
                    self.start_term(token, term, voted_muted, &recovered);
                }
                Effect::LookAtChain => self.look_now(token),
                Effect::Baseline { .. } => {}
                Effect::Notice(notice) => {
                    if matches!(notice, Notice::Unmuted(_)) {
                        self.node(token).engine.disk.refilling = false;
                    }
                    self.note(format!("{token}: {}", notices(&notice)));
                }
            }
        }
    }

    fn elect(&mut self, token: Token, certificate: Certificate) {
        let node = &self.nodes[&token];
        let (incarnation, term) = (node.incarnation, certificate.ballot.term);
        if node.broke {
            self.later(STEP_MS, Due::CannotPay(token, incarnation, term));
        } else if self.is_blind(token) {
            self.later(1_000, Due::Mined(token, incarnation, term, false));
        } else {
            let delay = self.rng.between(10, 60);
            self.later(delay, Due::Submit(token, incarnation, certificate));
        }
    }

    fn birth(&mut self, token: Token, members: Vec<Token>) {
        let engine = &mut self.node(token).engine;
        if engine.disk.log.is_empty() {
            // The first entry is the same whichever node writes it, even after a vote.
            engine.disk.log.push(Entry {
                raft_term: 0,
                time_ms: 0,
                body: Body::Genesis(members),
            });
            self.note(format!("{token}: gives birth to the log"));
        }
    }

    fn start_term(
        &mut self,
        token: Token,
        term: Term,
        voted_muted: Vec<Token>,
        recovered: &[Token],
    ) {
        let (mark, clock) = (self.contract.view.anchor, self.wall_ms(token));
        let engine = &mut self.node(token).engine;
        let written = engine
            .disk
            .log
            .iter()
            .any(|e| matches!(&e.body, Body::TermStart(t, l, ..) if (*t, *l) == (term, token)));
        if engine.leads && !written {
            let listed = match voted_muted.as_slice() {
                [] => String::new(),
                some => format!(", voted muted {}", list(some)),
            };
            let by_owners = match recovered {
                [] => String::new(),
                some => format!(", by the owners of {}", list(some)),
            };
            let let_go = (!recovered.is_empty()).then_some(mark);
            engine.append_at(clock, Body::TermStart(term, token, voted_muted, let_go));
            self.note(format!(
                "{token}: writes TermStart {term}{listed}{by_owners}"
            ));
        }
    }

    /// A client increments at the current leader.
    pub fn write(&mut self) -> bool {
        let writes_on = self.bugs.leader_keeps_writing;
        let may_write = |t: &Token| writes_on || !self.pen_down(*t);
        let Some(leader) = self.is_leading().filter(may_write) else {
            return false;
        };
        self.writes += 1;
        let (id, clock) = (self.writes, self.wall_ms(leader));
        self.node(leader).engine.append_at(clock, Body::Write(id));
        self.await_write(leader, id);
        true
    }

    /// The working leader of the highest term.
    pub fn is_leading(&self) -> Option<Token> {
        let office = |(token, node): (&Token, &Node)| {
            let cluster = node.cluster.as_ref().filter(|c| c.is_leading())?;
            Some((cluster.highest_term(), *token))
        };
        let best = self.nodes.iter().filter_map(office).max()?;
        (!self.nodes[&best.1].paused).then_some(best.1)
    }

    /// Whether all nodes follow one leader, are up to date and are seated.
    pub fn is_settled(&self) -> bool {
        let Some(leader) = self.is_leading() else {
            return false;
        };
        let follows =
            |c: &Cluster| c.leader() == Some(leader) && c.mute().may_speak() && !c.leader_gone();
        let mut members = self.nodes.iter().filter(|(_, node)| !node.deactivated);
        members.all(|(token, node)| {
            self.contract.is_seated(*token) && node.cluster.as_ref().is_some_and(follows)
        })
    }

    pub fn note(&mut self, line: String) {
        self.trace.push(format!("{:>6} {line}", self.now - 1_000));
    }
}

fn session(token: Token, incarnation: Incarnation) -> Arc<SessionKey> {
    let mut secret = [1; 32];
    secret[8..16].copy_from_slice(&token.0.to_be_bytes());
    secret[16..24].copy_from_slice(&incarnation.0.to_be_bytes());
    Arc::new(SessionKey::from_bytes(&secret).expect("a small number is a key"))
}
