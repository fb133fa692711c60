//! What travels between nodes and to the contract: frames that get lost, requests over links, views, transactions.

use crate::contract::DOMAIN;
use crate::notices::list;
use crate::story::history;
use crate::world::{Due, Network, STEP_MS, World, pair};
use synod_election::{Event, Link};
use synod_wire::message::Kind;
use synod_wire::signed::{FrameSigner, Opener, Sessions, Windows};
use synod_wire::{Authentic, Certificate, ClusterId, Incarnation, Message, SessionPublic, Token};

/// As in `src/node/peers/heartbeats.rs`, only a heartbeat shows that its sender is alive.
pub fn event(frame: Authentic<Message>) -> Event {
    if frame.value().kind() == Kind::Heartbeat {
        Event::Frame(frame)
    } else {
        Event::Undated(frame)
    }
}

/// As in `src/support/replica/probes.rs`.
const PROBE_EVERY_MS: u64 = 250;
pub const PROBE_DEADLINE_MS: u64 = 3_000;

struct Only(Token, Incarnation, SessionPublic);

impl Sessions for Only {
    fn session(&self, token: Token) -> Option<(Incarnation, SessionPublic)> {
        (token == self.0).then_some((self.1, self.2))
    }
}

impl Network {
    pub fn passes_datagrams(&self, from: Token, to: Token) -> bool {
        !self.udp_cut.contains(&pair(from, to)) && !self.one_way.contains(&(from, to))
    }

    pub fn has_link(&self, a: Token, b: Token) -> bool {
        !self.links_cut.contains(&pair(a, b))
            && !self.one_way.contains(&(a, b))
            && !self.one_way.contains(&(b, a))
    }

    /// Cuts datagrams and links between the two nodes.
    pub fn cut(&mut self, a: Token, b: Token) {
        self.udp_cut.insert(pair(a, b));
        self.links_cut.insert(pair(a, b));
    }

    pub fn heal(&mut self) {
        self.udp_cut.clear();
        self.links_cut.clear();
        self.one_way.clear();
    }
}

impl World {
    /// Probes the links that the node asks about, one probe at a time for each. TCP retransmits, so packet loss fails no
    /// probe. A cut link is noticed only at the deadline.
    pub fn probe_links(&mut self, from: Token) {
        let (now, node) = (self.now, &self.nodes[&from]);
        let Some(cluster) = node.cluster.as_ref().filter(|_| now >= node.probe_due) else {
            return;
        };
        let incarnation = node.incarnation;
        for to in cluster.links_to_probe() {
            self.node(from).probe_due = now + PROBE_EVERY_MS;
            if !self.node(from).probing.insert(to) {
                continue;
            }
            let up = self.is_up(to) && self.network.has_link(from, to);
            let (delay, link) = match up || self.bugs.probes_always_succeed {
                true => (2 * self.network.delay_max_ms, Link::Up),
                false => (PROBE_DEADLINE_MS, Link::Down),
            };
            self.later(delay, Due::Probe(from, incarnation, to, link));
        }
    }

    fn end_probe(&mut self, from: Token, incarnation: Incarnation, to: Token, link: Link) {
        // TCP connects soon after a link has returned.
        let returned = self.is_up(to) && self.network.has_link(from, to);
        let node = self.node(from);
        if let Some(cluster) = &mut node.cluster
            && node.incarnation == incarnation
        {
            node.probing.remove(&to);
            cluster.link_probed(to, if returned { Link::Up } else { link });
        }
    }

    pub fn later(&mut self, delay: u64, what: Due) {
        self.sequence += 1;
        self.due.insert((self.now + delay, self.sequence), what);
    }

    /// Delivers an operator's event, unless the process is down or paused.
    pub fn tell_if_up(&mut self, token: Token, event: Event) {
        if self.is_up(token) {
            self.tell(token, event);
        }
    }

    pub fn is_up(&self, token: Token) -> bool {
        let node = &self.nodes[&token];
        node.cluster.is_some() && !node.paused
    }

    /// Whether a request over the link reaches its peer.
    pub fn request(&mut self, from: Token, to: Token) -> bool {
        self.is_up(to) && !self.nodes[&to].hung && self.network.has_link(from, to) && self.answer()
    }

    /// Whether the response arrives.
    pub fn answer(&mut self) -> bool {
        let loss = self.network.loss_percent;
        !self.rng.percent(loss)
    }

    pub fn send(&mut self, from: Token, to: Option<Token>, message: &Message) {
        *self.frames.entry(from).or_default() += 1;
        let frame = self.sign(from, message);
        if message.kind() == Kind::JoinResponse
            && let Some(to) = to
        {
            self.last_join_response.insert(to, frame.clone());
        }
        for receiver in to.map_or_else(|| self.all_but(from), |to| vec![to]) {
            let cut = !self.network.passes_datagrams(from, receiver);
            if cut || !self.nodes.contains_key(&receiver) || !self.answer() {
                continue;
            }
            let high = self.network.delay_max_ms;
            let delay = self.rng.between(1, high);
            self.deliver(delay, receiver, frame.clone());
        }
    }

    /// Equal messages share one signed frame, so each delivery gets a number of its own.
    pub fn deliver(&mut self, delay: u64, to: Token, frame: Authentic<Message>) {
        let number = self.sequence;
        self.later(delay, Due::Frame(to, number, frame));
    }

    /// Signs and verifies a message with `wire`. The result is cached, because signatures are slow.
    pub fn sign(&mut self, from: Token, message: &Message) -> Authentic<Message> {
        let node = &self.nodes[&from];
        let incarnation = node.incarnation;
        let what = (from, incarnation.0, message.kind() as u8, message.encode());
        if let Some(frame) = self.signed_frames.get(&what) {
            return frame.clone();
        }
        let cluster = ClusterId::of(DOMAIN.chain_id, DOMAIN.contract);
        let bytes = FrameSigner::new(cluster, from, incarnation).sign(&node.session, None, message);
        let opener = Opener {
            cluster,
            me: Token(u64::MAX),
        };
        let only = Only(from, incarnation, node.session.public());
        let frame = opener
            .open(&bytes, &only, &mut Windows::default())
            .expect("what was sealed opens");
        if self.signed_frames.len() > 2_000 {
            self.signed_frames.clear();
        }
        self.signed_frames.insert(what, frame.clone());
        frame
    }

    pub fn arrive(&mut self, due: Due) {
        match due {
            Due::Frame(to, number, frame) => self.arrive_frame(to, number, frame),
            Due::View(to, incarnation, view) => {
                if self.is_current(to, incarnation) {
                    self.node(to).view = Some(view.clone());
                    self.tell(to, Event::Chain(view));
                }
            }
            Due::Submit(from, incarnation, certificate) => {
                self.submit(from, incarnation, &certificate)
            }
            Due::CannotPay(to, incarnation, term) => {
                if self.is_current(to, incarnation) {
                    self.tell(to, Event::CannotPay(term));
                }
            }
            Due::Probe(from, incarnation, to, link) => self.end_probe(from, incarnation, to, link),
            Due::Seat(from, incarnation, token) => self.seat(from, incarnation, token),
            Due::Mined(to, incarnation, term, mined) => {
                if self.is_current(to, incarnation) {
                    self.look_now(to);
                    self.tell(to, Event::Elected { term, mined });
                }
            }
        }
    }

    fn is_current(&self, token: Token, incarnation: Incarnation) -> bool {
        self.is_up(token) && self.nodes[&token].incarnation == incarnation
    }

    /// As the driver does, it accepts frames of the session in its view, and reads the chain for a newer one.
    fn arrive_frame(&mut self, to: Token, number: u64, frame: Authentic<Message>) {
        let (node, boot) = (&self.nodes[&to], frame.incarnation());
        if node.paused {
            return self.later(STEP_MS, Due::Frame(to, number, frame));
        }
        let Some(view) = node.view.as_ref().filter(|_| node.cluster.is_some()) else {
            return;
        };
        match view.member(frame.from()).map(|m| m.incarnation) {
            Some(known) if known == boot => self.hear(to, number, frame),
            Some(known) if known > boot => {}
            Some(_) | None => self.look_now(to),
        }
    }

    /// A heartbeat that arrives after a later one does not show that its sender is alive.
    fn hear(&mut self, to: Token, number: u64, frame: Authentic<Message>) {
        if frame.value().kind() == Kind::Heartbeat {
            let number = (frame.incarnation(), number);
            let newest = self.node(to).beats.entry(frame.from()).or_insert(number);
            if number < *newest {
                return;
            }
            *newest = number;
        }
        self.tell(to, event(frame));
    }

    pub fn tell(&mut self, token: Token, event: Event) {
        let clock = self.monotonic_ms(token);
        if let Some(cluster) = &mut self.node(token).cluster {
            let was = cluster.mute();
            cluster.handle(clock, event);
            self.perform(token, was);
        }
    }

    pub fn submit(&mut self, from: Token, incarnation: Incarnation, certificate: &Certificate) {
        let ballot = certificate.ballot;
        let result = self.contract.elect(self.now, certificate);
        let signers: Vec<Token> = certificate.signatures.iter().map(|s| s.token).collect();
        match result {
            Ok(()) => {
                self.judge.elected(ballot.term, ballot.candidate, self.now);
                self.give_mandate(certificate);
                let (term, leader) = (ballot.term, ballot.candidate);
                self.note(format!(
                    "contract: term {term}, leader {leader}, ballots of {}",
                    list(&signers)
                ));
            }
            Err(why) => self.note(format!("contract: refuses term {}: {why}", ballot.term)),
        }
        let mined = result.is_ok() && self.answer();
        let delay = self.rng.between(5, 20);
        self.later(delay, Due::Mined(from, incarnation, ballot.term, mined));
    }
}

/// An attacker has delayed the dead leader's other messages, and delivers them now.
#[test]
fn a_leader_without_heartbeats_is_replaced_despite_its_other_messages() {
    let mut world = World::new(3, 1);
    for token in world.tokens() {
        world.start(token);
    }
    world.advance(3_000);
    let (term, block) = (world.contract.view.term, 9);
    let leader = world.is_leading().expect("three are enough");
    world.kill(leader);
    for _ in 0..250 {
        world.send(leader, None, &Message::Coordinator { term, block });
        world.advance(20);
    }
    assert!(world.is_leading().is_some(), "{}", history(&world));
}
