//! The chain: the membership contract's model, the anchor, and the time that a transaction takes.

use crate::contract::Contract;
use crate::scheduler::{now_ms, random, sleep_ms};
use std::cell::{Cell, RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet};
use synod_proof::{Checkpoint, Signature, Voter};
use synod_replica::Anchored;
use synod_wire::{ChainView, Term, Token};

/// What a faulty RPC endpoint changes in each view.
#[derive(Clone, Copy, Debug)]
pub struct FalseView {
    pub terms_ahead: u64,
    /// `None` leaves the leader as it is.
    pub winner: Option<Token>,
}

pub struct Chain {
    contract: RefCell<Contract>,
    block_ms: u64,
    /// Every block that a node has read.
    pub blocks: RefCell<BTreeMap<u64, ChainView>>,
    pub anchor: Cell<Option<Anchored>>,
    /// The most signatures that an anchor has needed.
    largest_majority: Cell<u64>,
    /// No anchor transaction is mined.
    pub drops_anchors: Cell<bool>,
    /// It still answers, but makes no blocks.
    pub is_halted: Cell<bool>,
    /// Running nodes whose new registrations are not mined yet.
    pub withheld: RefCell<BTreeSet<Token>>,
    /// Random reorganisations remove no election with this many confirmations.
    pub final_after: Cell<Option<u64>>,
    pub reorganisations: Cell<u64>,
    /// When [`Self::reorganise`] last removed an election.
    pub election_removed_ms: Cell<u64>,
    /// When a random fault last moved a leader that had no open window, and so needed the chain.
    pub election_forced_ms: Cell<u64>,
    /// No RPC endpoint answers.
    pub is_unreachable: Cell<bool>,
    /// The endpoints answer everything but requests for events.
    pub hides_events: Cell<bool>,
    /// The nodes whose endpoints are faulty, also after a restart.
    pub false_views: RefCell<BTreeMap<Token, FalseView>>,
    /// The nodes that cannot pay for an election.
    pub without_gas: RefCell<Vec<Token>>,
    /// The last election that can be taken back.
    pub revertible: Cell<Option<Term>>,
}

impl Chain {
    pub fn new(founders: u64, block_ms: u64) -> Self {
        Self {
            contract: Contract::new(founders).into(),
            block_ms,
            blocks: RefCell::default(),
            anchor: None.into(),
            largest_majority: 0.into(),
            drops_anchors: false.into(),
            is_halted: false.into(),
            withheld: RefCell::default(),
            reorganisations: 0.into(),
            election_removed_ms: 0.into(),
            election_forced_ms: 0.into(),
            final_after: None.into(),
            revertible: None.into(),
            is_unreachable: false.into(),
            hides_events: false.into(),
            false_views: RefCell::default(),
            without_gas: RefCell::default(),
        }
    }

    pub fn view(&self) -> ChainView {
        let view = match self.is_halted.get() {
            true => self.contract.borrow().view.clone(),
            false => self.contract.borrow_mut().read(now_ms()),
        };
        self.blocks
            .borrow_mut()
            .entry(view.block.number)
            .or_insert(view)
            .clone()
    }

    /// The view that this node's endpoint gives.
    pub fn view_of(&self, token: Token) -> ChainView {
        let mut view = self.view();
        if let Some(fault) = self.false_views.borrow().get(&token) {
            view.term.0 += fault.terms_ahead;
            let winner = fault.winner.and_then(|it| view.member(it));
            if let Some((token, incarnation)) = winner.map(|it| (it.token, it.incarnation)) {
                (view.leader, view.leader_incarnation) = (Some(token), incarnation);
            }
        }
        view
    }

    pub fn last_view_before_any_election(&self) -> ChainView {
        let blocks = self.blocks.borrow();
        let view = blocks.values().rfind(|it| it.elected_block == 0);
        view.expect("a founder has read the chain").clone()
    }

    pub fn has_election(&self, term: Term) -> bool {
        self.contract.borrow().elections.contains_key(&term)
    }

    /// Waits for the next block, in which the caller may change the contract.
    pub async fn mine(&self) -> RefMut<'_, Contract> {
        sleep_ms(random(1..=self.block_ms)).await;
        while self.is_halted.get() || self.is_unreachable.get() {
            sleep_ms(self.block_ms).await;
        }
        self.mine_now()
    }

    /// Goes ahead of the transactions that wait.
    pub fn mine_now(&self) -> RefMut<'_, Contract> {
        self.contract.borrow_mut()
    }

    /// Waits for the next block, and applies the anchor contract's rules. It counts signatures without verifying them.
    pub async fn record_anchor(
        &self,
        new: Checkpoint,
        signatures: &[Signature],
    ) -> Result<(), String> {
        let mut contract = self.mine().await;
        let signers = signatures.iter().filter(|it| contract.is_seated(it.token));
        let is_newer =
            |old: Anchored| (old.recovery_term, old.size) < (new.recovery_term, new.size);
        let seated = contract.view.members.iter().filter(|it| it.seated);
        let voters = Vec::from_iter(seated.map(|it| Voter {
            token: it.token,
            incarnation: it.incarnation,
            session: it.session,
        }));
        let majority = contract.view.majority();
        if self.drops_anchors.get()
            || majority < self.largest_majority.get() && new.voters_hash != Voter::hash(&voters)
            || (signers.count() as u64) < majority
            || !self.anchor.get().is_none_or(is_newer)
        {
            return Err("the anchor was not mined".to_owned());
        }
        contract.mine(now_ms());
        self.largest_majority.update(|it| it.max(majority));
        self.anchor.set(Some(Anchored {
            size: new.size,
            root: new.root,
            recovery_term: new.recovery_term,
            block_time: contract.view.block.time,
            term: contract.view.term,
        }));
        Ok(())
    }

    /// Removes the election of the current term, if there was one.
    pub fn reorganise(&self) {
        if self.revertible.take() == Some(self.view().term) {
            self.contract.borrow_mut().take_back_election(now_ms());
            self.election_removed_ms.set(now_ms());
        }
        self.reorganisations.update(|count| count + 1);
    }

    /// Removes every transaction after this view, including registrations.
    pub fn reorganise_to(&self, view: ChainView) {
        let mut contract = self.mine_now();
        contract.elections.retain(|term, _| *term <= view.term);
        let block = contract.view.block;
        contract.view = ChainView { block, ..view };
        contract.mine(now_ms());
        self.revertible.set(None);
        self.reorganisations.update(|count| count + 1);
    }
}
