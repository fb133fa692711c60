//! What the controller and the etcd services see of their surroundings: the peer directory, the data directory, the
//! operator and the wallet.

use crate::disk::Disk;
use crate::network::Links;
use crate::scheduler::{now_ms, spawn};
use crate::world::{World, world};
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, ready};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use synod_election::{Ended, Notice, RepairStep, Stall};
use synod_log::RESTORED_MARKER;
use synod_log::storage::folder::Folder as _;
use synod_proof::{Checkpoint, Signature};
use synod_replica::HostError;
use synod_replica::{AnchorState, Anchored, Concern, Contracts, ElectError, Transaction, Warning};
use synod_wire::{Address, Certificate, ChainView, Hash, Incarnation, SessionPublic, Term, Token};
use tokio::sync::oneshot;

/// The time from a request for a view to its arrival.
const READ_MS: u64 = 20;

/// One process's state outside the controller and the log.
pub struct Machine {
    pub disk: Arc<Disk>,
    state: Mutex<State>,
}

#[derive(Default)]
pub struct State {
    pub status: Status,
    pub peers: BTreeMap<Token, PeerEntry>,
    pub is_blind: bool,
    /// Its RPC endpoint shows this member under this key, at every block.
    pub false_session: Option<(Token, SessionPublic)>,
    pub lacks_gas_to_restart: bool,
    pub anchor_requests: BTreeMap<Address, u64>,
    pub lacks_gas_for_requests: bool,
    /// When the chain is read next, in the simulation's time.
    pub poll_due_ms: u64,
    /// The last block that was read, and its anchor.
    pub anchor_read: Option<(Hash, Option<Anchored>)>,
    pub successor: Option<Token>,
    pub is_released: bool,
    pub ended: Option<Ended>,
    /// What the operator has been told.
    pub notices: Vec<Notice>,
    pub warnings: Vec<Warning>,
    pub anchor: Option<AnchorState>,
}

#[derive(Clone, Default)]
pub struct Status {
    pub has_caught_up: bool,
    pub stall: Option<Stall>,
    pub repair: Option<RepairStep>,
    pub round: u64,
    pub can_elect_without_chain: bool,
    pub leader: Option<Token>,
}

pub struct PeerEntry {
    pub incarnation: Incarnation,
    /// The contract has removed it, but the log has not. It keeps its link, and its frames are dropped.
    pub is_removed: bool,
}

impl Machine {
    pub fn new(disk: Arc<Disk>, view: &ChainView) -> Arc<Self> {
        let state = Mutex::default();
        let machine = Self { disk, state };
        machine.follow(view, &[]);
        Arc::new(machine)
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub fn follow(&self, view: &ChainView, replicas: &[Token]) {
        let former = view.former.iter().filter(|it| replicas.contains(&it.token));
        let entries = view.members.iter().chain(former).map(|it| {
            let entry = PeerEntry {
                incarnation: it.incarnation,
                is_removed: !it.active,
            };
            (it.token, entry)
        });
        self.state().peers = entries.collect();
    }

    /// The view as this node's RPC endpoint reports it.
    pub fn reported(&self, mut view: ChainView) -> ChainView {
        if let Some((token, session)) = self.state().false_session {
            let members = view.members.iter_mut().filter(|it| it.token == token);
            members.for_each(|it| it.session = session);
        }
        view
    }

    pub fn reaches_chain(&self) -> bool {
        !self.state().is_blind && !world().chain.is_unreachable.get()
    }
}

impl synod_etcd::Node for Machine {
    fn is_readable(&self) -> bool {
        self.state().status.has_caught_up
    }

    fn leader(&self) -> Option<Token> {
        self.state().status.leader
    }

    fn sees_commits(&self) -> bool {
        self.state().status.stall.is_none()
    }

    fn members(&self, _: Option<&str>) -> Vec<synod_etcd::Member> {
        Vec::new()
    }
}

pub struct Host(pub Arc<Machine>);

impl synod_replica::Host for Host {
    fn read_chain(&mut self) {
        let due_ms = &mut self.0.state().poll_due_ms;
        *due_ms = (now_ms() + READ_MS).min(*due_ms);
    }

    /// The chain is read often enough for any concern.
    fn set_concern(&mut self, _: Option<Concern>) {}

    fn is_outdated(&self, _: Hash) -> bool {
        false
    }

    fn anchor_at(&self, block: Hash) -> Option<Option<Anchored>> {
        let (hash, anchor) = self.0.state().anchor_read?;
        (hash == block).then_some(anchor)
    }

    fn anchor_request(&self) -> u64 {
        self.0
            .state()
            .anchor_requests
            .values()
            .copied()
            .max()
            .unwrap_or(0)
    }

    fn anchor_requests(&self) -> Vec<(Address, u64)> {
        Vec::from_iter(self.0.state().anchor_requests.clone())
    }

    fn request_gas_percent(&self) -> u64 {
        100 * u64::from(!self.0.state().lacks_gas_for_requests)
    }

    fn follow_peers(&mut self, view: &ChainView, replicas: &[Token]) {
        self.0.follow(view, replicas);
    }

    fn removed_peers(&self) -> BTreeMap<Token, Incarnation> {
        let state = self.0.state();
        let removed = state.peers.iter().filter(|(_, it)| it.is_removed);
        removed
            .map(|(token, it)| (*token, it.incarnation))
            .collect()
    }

    fn keeps_out(&self, _: Token) -> bool {
        false
    }

    fn end_founding(&mut self) -> Result<(), HostError> {
        self.0.disk.marks.lock().unwrap().is_founding = false;
        Ok(())
    }

    fn end_refilling(&mut self) -> Result<(), HostError> {
        self.0.disk.marks.lock().unwrap().is_refilling = false;
        let removed = self.0.disk.remove(RESTORED_MARKER);
        (removed.and_then(|()| self.0.disk.sync())).map_err(Into::into)
    }

    fn affords_restart(&self) -> bool {
        !self.0.state().lacks_gas_to_restart
    }

    fn take_successor(&mut self) -> Option<Token> {
        self.0.state().successor.take()
    }

    fn release(&mut self) {
        self.0.state().is_released = true;
    }

    fn warn(&mut self, warning: Warning) {
        tracing::info!("{warning:?}");
        self.0.state().warnings.push(warning);
    }

    fn show_anchor(&mut self, _: u64, state: AnchorState) {
        self.0.state().anchor = Some(state);
    }
}

/// Sends the transactions of the incarnation that these links speak for.
pub struct Wallet(pub Arc<Links>);

impl Wallet {
    /// A transaction outlives its sender. A blind node sends none, and gets `None`.
    fn transact<T: Send + 'static>(
        &self,
        call: impl AsyncFnOnce(&World) -> T + 'static,
    ) -> BoxFuture<'static, Option<T>> {
        let (sender, receipt) = oneshot::channel();
        if !self.0.1.state().is_blind {
            spawn(async move { drop(sender.send(call(&world()).await)) });
        }
        receipt.map(Result::ok).boxed()
    }
}

impl Contracts for Wallet {
    fn elect(
        &self,
        certificate: &Certificate,
        _: &[Token],
    ) -> BoxFuture<'static, Result<(), ElectError>> {
        let (token, certificate) = (self.0.0.lock().unwrap().token, certificate.clone());
        if world().chain.without_gas.borrow().contains(&token) {
            return ready(Err(ElectError::CannotPay("no gas".to_owned()))).boxed();
        }
        let mined = self.transact(async move |world| {
            world
                .chain
                .mine()
                .await
                .elect(now_ms(), &certificate)
                .ok()?;
            world.chain.revertible.set(Some(certificate.ballot.term));
            Some(())
        });
        mined
            .map(|it| it.flatten().ok_or(ElectError::Failed))
            .boxed()
    }

    fn election(
        &self,
        term: Term,
        block: u64,
    ) -> BoxFuture<'_, Result<Option<Transaction>, HostError>> {
        let tx = Hash::ZERO;
        ready(
            match self.0.1.reaches_chain() && !world().chain.hides_events.get() {
                true => Ok(world()
                    .chain
                    .has_election(term)
                    .then_some(Transaction { tx, block })),
                false => Err("the chain is unreachable".into()),
            },
        )
        .boxed()
    }

    fn seat(&self, tokens: &[Token]) -> BoxFuture<'static, Result<Transaction, HostError>> {
        let (me, tokens, tx) = (*self.0.0.lock().unwrap(), tokens.to_vec(), Hash::ZERO);
        let mined = self.transact(async move |world| {
            let mut contract = world.chain.mine().await;
            let seat = |token: &Token| {
                contract.is_seated(*token)
                    || contract.seat(now_ms(), me.token, me.incarnation, *token)
            };
            let are_seated = tokens.iter().all(seat);
            let block = contract.view.block.number;
            are_seated.then_some(Transaction { tx, block })
        });
        mined
            .map(|it| it.flatten().ok_or_else(|| "not mined".into()))
            .boxed()
    }

    fn anchor(
        &self,
        checkpoint: &Checkpoint,
        signatures: &[Signature],
    ) -> BoxFuture<'static, Result<(), HostError>> {
        let (checkpoint, signatures) = (*checkpoint, signatures.to_vec());
        let mined = self
            .transact(async move |world| world.chain.record_anchor(checkpoint, &signatures).await);
        mined
            .map(|it| Ok(it.ok_or("the chain is unreachable")??))
            .boxed()
    }
}
