//! The released `Errands`: the background tasks, and a proposal queue that notifies clients itself.

use super::{book::Book, desk::Desk, disk::Unsynced};
use crate::Config;
use crate::driver::proposals::{BATCH_MAX, PROPOSE_DEADLINE, Proposals, retain_due};
pub use crate::driver::tasks::{INITIAL_CREDIT, Report};
use crate::driver::tasks::{OnChain, OutboxSync, genesis};
use std::sync::Arc;
use synod_chain::{Chain, Wallet};
use synod_counter::{Command, Engine, Replica, Response};
use synod_ledger::{Accounts, Settlement, TradeRecord};
use synod_log::{Committed, Log, Proposal, ProposeError, Recovery, RosterAt, runtime};
use synod_replica::Tasks;
use synod_wire::{Certificate, ChainView, Incarnation, Term, Token, TradeId};
use tokio::sync::mpsc;

pub struct Errands {
    tasks: Tasks,
    outbox: OutboxSync,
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
        let contracts = Arc::new(OnChain {
            chain,
            wallet,
            anchors: None,
            metrics: Arc::default(),
        });
        let (me, log) = ((config.token, incarnation), Log::clone(&engine));
        let (tasks, results) = Tasks::new(me, genesis(&config), log, contracts);
        runtime::spawn(forward(results, reports.clone()));
        Self {
            tasks,
            outbox: OutboxSync::new(reports),
            proposals,
        }
    }

    pub fn elect(&self, view: &ChainView, certificate: Certificate) {
        self.tasks.elect(view, certificate);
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
        self.tasks.adopt_roster(view, &settled);
    }

    pub fn follow_members(&self) {
        self.tasks.log_changed();
        self.tasks.change_voters();
    }

    pub fn seat(&self, view: &ChainView, book: &Book) {
        self.tasks.seat(view, &|token| book.keeps_out(token));
    }

    pub fn sync_outbox(&self, lines: Unsynced) {
        self.outbox.sync(lines);
    }

    #[must_use]
    pub fn settle(&self, settlement: Settlement) -> bool {
        self.proposals.settle(settlement)
    }

    pub fn close_gap(&self, token: Token, incarnation: Incarnation, last: u64) {
        self.proposals.close(token, incarnation, last);
    }
}

async fn forward(mut from: mpsc::Receiver<synod_replica::Report>, to: mpsc::Sender<Report>) {
    use synod_replica::Report::{CannotPay, Done, Elected, Seated};
    while let Some(report) = from.recv().await {
        let report = match report {
            Elected { term, mined } => Report::Elected { term, mined },
            CannotPay { term, why } => Report::CannotPay { term, why },
            Seated => Report::Seated,
            Done => Report::Done,
        };
        // A caller that has gone needs no report.
        let _ = to.send(report).await;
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
