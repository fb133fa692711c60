//! Takes the controller's turns, as the node's driver does. It stands for the node's watcher, registrar and sockets.

use super::machine::Status;
use super::{Input, Replica, cluster_id};
use crate::history::Property;
use crate::scheduler::{now_ms, sleep_ms, spawn};
use crate::world::{World, world};
use std::rc::Rc;
use std::sync::Arc;
use synod_election::{Ended, Event, Health, must_reregister};
use synod_log::runtime::simulated::Host as _;
use synod_log::{Fence, Peer};
use synod_replica::{Controller, Output, Wake};
use synod_wire::signed::{FrameSigner, Opener, Sessions, Windows};
use synod_wire::{Authentic, ChainView, Incarnation, Message, SessionKey, SessionPublic, Token};
use tokio::sync::mpsc;
use tokio::time::Instant;

const POLL_MS: u64 = 500;

pub struct Driver {
    world: Rc<World>,
    replica: Rc<Replica>,
    controller: Controller,
    fence: Arc<Fence>,
    /// The simulation's time at the controller's epoch.
    began_ms: u64,
    next_session: Option<Arc<SessionKey>>,
    reorganisations: u64,
    /// Signatures are slow, so a repeated message is signed once.
    last_frame: Option<Authentic<Message>>,
}

impl Sessions for Driver {
    fn session(&self, _: Token) -> Option<(Incarnation, SessionPublic)> {
        Some((self.replica.peer.incarnation, self.replica.session.public()))
    }
}

impl Driver {
    pub fn new(
        replica: Rc<Replica>,
        controller: Controller,
        fence: Arc<Fence>,
        epoch: Instant,
    ) -> Self {
        let world = world();
        Self {
            reorganisations: world.chain.reorganisations.get(),
            began_ms: now_ms() - u64::try_from(epoch.elapsed().as_millis()).unwrap(),
            world,
            replica,
            controller,
            fence,
            next_session: None,
            last_frame: None,
        }
    }

    pub async fn run(mut self, mut inputs: mpsc::UnboundedReceiver<Input>) -> Ended {
        let mut stop = self.replica.stop.subscribe();
        // A request to stop may precede the subscription.
        stop.mark_changed();
        let first = self.controller.view().clone();
        self.controller.on_view(first, &mut |_, _| {});
        let ended = loop {
            if let Some(ended) = self.controller.ended() {
                break ended.clone();
            }
            let poll_due_ms = self.replica.machine.state().poll_due_ms;
            let until = poll_due_ms.saturating_sub(self.began_ms);
            let mut wake = Wake::Event;
            tokio::select! {
                biased;
                reason = self.controller.wait(until, false, &mut stop) => wake = reason,
                Some(input) = inputs.recv() => self.receive(input),
            }
            if now_ms() >= poll_due_ms {
                self.read_chain();
                wake = Wake::Event;
            }
            self.controller.tick(wake);
            while let Some(output) = self.controller.poll() {
                match output {
                    Output::Send(to, message) => self.send(to, message),
                    Output::Baseline(..) => {}
                    Output::Notice(notice) => {
                        tracing::info!("{notice:?}");
                        self.replica.machine.state().notices.push(notice);
                    }
                }
            }
            self.controller.manage_members();
            self.publish();
        };
        self.check_log();
        let mut shutdown = self.controller.shut_down(&ended).await;
        for message in std::mem::take(&mut shutdown.announcements) {
            self.send(None, message);
        }
        shutdown.close().await;
        ended
    }

    fn check_log(&self) {
        let log = &self.replica.store;
        let damage = log.damage().or(log.repaired_damage().map(str::to_owned));
        let damage = damage.or_else(|| Some(log.repaired_in_place()?.0));
        let was_damaged = self.replica.machine.disk.marks.lock().unwrap().was_damaged;
        if let Some(what) = damage.filter(|_| !was_damaged) {
            self.world.history.fail(Property::Durability, what);
        }
        // Damage can stop Raft. Only a fork also stops the log itself.
        if let Some(why) = log.status().fault.filter(|_| !was_damaged).or(log.fault()) {
            self.world.history.fail(Property::Agreement, why);
        }
        if let Some(anchor) = self.world.chain.anchor.get() {
            let is_ours = anchor.recovery_term == log.with_state(|it| it.log.recovery_term());
            let is_pruned = is_ours && anchor.size < log.pruned_leaves();
            assert!(!is_pruned, "the anchor's leaves are pruned");
        }
    }

    fn read_chain(&mut self) {
        self.check_log();
        let (world, machine) = (self.world.clone(), self.replica.machine.clone());
        machine.state().poll_due_ms = now_ms() + POLL_MS;
        if !machine.reaches_chain() {
            return self.controller.handle(Event::ChainSilent);
        }
        let chain = &world.chain;
        let view = machine.reported(chain.view_of(self.replica.peer.token));
        machine.state().anchor_read = Some((view.block.hash, chain.anchor.get()));
        if self.reorganisations != chain.reorganisations.get() {
            self.reorganisations = chain.reorganisations.get();
            self.controller.on_reorganisation();
        }
        if let Some(block) = self.fence.passed_by() {
            let past = chain.blocks.borrow()[&block].clone();
            self.controller.confirm_member_list(&machine.reported(past));
        }
        if self.follow_own_session(&view) {
            self.renew_if_expired(&view);
            self.controller.on_view(view, &mut |_, _| {});
        }
    }

    /// Changes to the new registration if the view lists it. Returns false if that ends the incarnation.
    fn follow_own_session(&mut self, view: &ChainView) -> bool {
        let Some(own) = view.member(self.replica.peer.token) else {
            return true;
        };
        let Some(key) = self.next_session.take_if(|key| key.public() == own.session) else {
            return true;
        };
        let mut replica = Replica::clone(&self.replica);
        let nonce = *replica.process.random_bytes().first_chunk().unwrap();
        if self
            .controller
            .reregistered(key.clone(), nonce, view)
            .is_none()
        {
            return false;
        }
        (replica.peer.incarnation, replica.session) = (own.incarnation, key.clone());
        *replica.links.0.lock().unwrap() = replica.peer;
        replica
            .store
            .replace_keys(key, &replica.process.random_bytes());
        (self.replica, self.last_frame) = (Rc::new(replica), None);
        self.world.add(self.replica.clone());
        true
    }

    fn renew_if_expired(&mut self, view: &ChainView) {
        let (world, replica, token) = (world(), &self.replica, self.replica.peer.token);
        if self.next_session.is_some()
            || !must_reregister(view, token, replica.session.public(), view.block.time)
        {
            return;
        }
        let key = Arc::new(SessionKey::from_bytes(&replica.process.random_bytes()).unwrap());
        self.next_session = Some(key.clone());
        // A transaction outlives its sender.
        spawn(async move {
            while world.chain.withheld.borrow().contains(&token) {
                sleep_ms(POLL_MS).await;
            }
            let mut contract = world.chain.mine().await;
            contract.register(now_ms(), token, key.public());
        });
    }

    fn receive(&mut self, input: Input) {
        match input {
            Input::CallElection => self.controller.handle(Event::CallElection),
            Input::Refused(it) => self
                .controller
                .handle(Event::Refused(it.token, it.incarnation)),
            Input::Recover => _ = self.controller.accept_loss(),
            Input::Frame(frame) => self.receive_frame(*frame),
        }
    }

    fn receive_frame(&mut self, frame: Authentic<Message>) {
        let (from, me, machine) = (frame.from(), self.replica.peer.token, &self.replica.machine);
        let is_member = (machine.state().peers.get(&from))
            .is_some_and(|it| it.incarnation == frame.incarnation() && !it.is_removed);
        if !is_member {
            return;
        }
        let Message::Heartbeat(beat) = frame.value() else {
            return self.controller.handle(Event::Undated(frame));
        };
        if !self.world.lies(from) && !self.world.lies(me) {
            let log = &self.replica.store;
            log.compare(from, beat.applied.index, beat.applied.root);
        }
        self.controller.handle(Event::Frame(frame));
    }

    fn publish(&self) {
        let cluster = self.controller.cluster();
        let is_alive = |leader: &Token| match *leader == self.replica.peer.token {
            true => cluster.is_leading(),
            false => cluster
                .peers()
                .any(|(token, health, ..)| token == *leader && health != Health::Failed),
        };
        self.replica.machine.state().status = Status {
            has_caught_up: cluster.mute().may_speak(),
            leader: cluster.leader().filter(is_alive),
            round: cluster.round(),
            can_elect_without_chain: cluster.can_elect_without_chain(),
            stall: cluster.stall(),
            repair: cluster.repair_step(),
        };
    }

    fn send(&mut self, to: Option<Token>, message: Message) {
        if self.controller.lifecycle().is_outgoing() {
            return;
        }
        let (cluster, Peer { token, incarnation }) = (cluster_id(), self.replica.peer);
        let repeated = self.last_frame.take().filter(|it| *it.value() == message);
        let frame = repeated.unwrap_or_else(|| {
            let mut frame_signer = FrameSigner::new(cluster, token, incarnation);
            let (bytes, me) = (
                frame_signer.sign(&self.replica.session, None, &message),
                Token(u64::MAX),
            );
            let opened = Opener { cluster, me }.open(&bytes, self, &mut Windows::default());
            opened.unwrap()
        });
        // Multicast also reaches removed nodes.
        let view = self.controller.view();
        let members = view.members.iter().chain(&view.former);
        let members = members.filter(|it| it.token != token && to.is_none_or(|to| to == it.token));
        for target in members.filter_map(|it| self.world.incarnation(it.token, it.incarnation)) {
            self.world.network.send_datagram(target, frame.clone());
        }
        self.last_frame = Some(frame);
    }
}
