//! The released `Errands`: the background tasks, and a proposal queue that notifies clients itself.

use super::{book::Book, desk::Desk, disk::Unsynced};
use crate::Config;
use crate::driver::proposals::{BATCH_MAX, PROPOSE_DEADLINE, Proposals, retain_due};
use crate::driver::tasks::BackgroundTasks;
pub use crate::driver::tasks::{INITIAL_CREDIT, Report};
use std::sync::Arc;
use synod_chain::{Chain, Wallet};
use synod_counter::{Command, Engine, Replica, Response};
use synod_ledger::{Accounts, Settlement, TradeRecord};
use synod_log::{Committed, Proposal, ProposeError, Recovery, RosterAt, runtime};
use synod_wire::{Certificate, ChainView, Incarnation, Term, Token, TradeId};
use tokio::sync::mpsc;

pub struct Errands {
    tasks: BackgroundTasks,
    proposals: Proposals,
}

impl Errands {
    pub fn new(
        config: Arc<Config>,
        incarnation: Incarnation,
        chain: Chain,
        wallet: Arc<Wallet>,
        engine: Engine,
        reports: mpsc::Sender<Report>,
        desk: Arc<Desk>,
    ) -> Self {
        let (proposals, queue) = Proposals::new();
        let engine = Replica::from(engine);
        runtime::spawn(write_and_notify(engine.clone(), desk, queue));
        let tasks = BackgroundTasks::new(config, incarnation, chain, wallet, engine, reports);
        Self { tasks, proposals }
    }

    pub fn elect(&self, view: &ChainView, certificate: Certificate) {
        self.tasks.elect(view, certificate, Arc::default());
    }

    pub fn birth(&self, members: Vec<Token>) {
        self.tasks.bootstrap(members);
    }

    pub fn seek(&self) {
        self.tasks.campaign();
    }

    pub fn start_term(
        &self,
        view: &ChainView,
        term: Term,
        voted_muted: Vec<Token>,
        recovery: Option<Recovery>,
    ) {
        self.tasks.start_term(view, term, voted_muted, recovery);
    }

    pub fn adopt_roster(&self, view: &ChainView, settled: impl Fn(&RosterAt) -> bool) {
        self.tasks.adopt_roster(view, settled);
    }

    pub fn follow_members(&self) {
        self.tasks.log_changed();
        self.tasks.change_voters();
    }

    pub fn seat(&self, view: &ChainView, book: &Book) {
        self.tasks.seat(view, book);
    }

    pub fn sync_outbox(&self, lines: Unsynced) {
        self.tasks.sync_outbox(lines);
    }

    #[must_use]
    pub fn settle(&self, settlement: Settlement) -> bool {
        self.proposals.settle(settlement)
    }

    pub fn close_gap(&self, token: Token, incarnation: Incarnation, last: u64) {
        self.proposals.close(token, incarnation, last);
    }
}

pub(crate) async fn write_and_notify(
    engine: Replica,
    desk: Arc<Desk>,
    mut queue: mpsc::Receiver<Command>,
) {
    let mut batch = Vec::new();
    while queue.recv_many(&mut batch, BATCH_MAX).await > 0 {
        let bodies = retain_due(&engine, std::mem::take(&mut batch));
        let trade = |body: &Command| match body {
            Command::Settle(settlement) => Some(settlement.offer.id),
            _ => None,
        };
        let trades: Vec<Option<TradeId>> = bodies.iter().map(trade).collect();
        let proposals = bodies.into_iter().map(Proposal::Command).collect();
        let written = engine.propose_in_order(proposals, PROPOSE_DEADLINE).await;
        let ended = engine.read_local(|state| ended(&trades, &written, &state.accounts));
        ended.iter().for_each(|record| desk.decided(record));
    }
}

/// The decisions of the trades whose entries the log has acknowledged.
pub(crate) fn ended(
    trades: &[Option<TradeId>],
    written: &[Result<Committed<Response>, ProposeError>],
    accounts: &Accounts,
) -> Vec<TradeRecord> {
    let answered = trades.iter().zip(written).filter(|(_, done)| done.is_ok());
    let decided = answered.filter_map(|(id, _)| accounts.decision(id.as_ref()?));
    decided.copied().collect()
}
