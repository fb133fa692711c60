//! Connects `synod_replica`'s loop to the watcher, the peer directory, the data directory and the operator.

use crate::config::AnchorOptions;
use crate::contract::watcher::Reason;
use crate::driver::anchor_alerts::Alerts;
use crate::driver::context::Context;
use crate::driver::sources::Setup;
use crate::driver::tasks::{OnChain, genesis};
use crate::observe::alerts::Alert;
use crate::observe::messages::Severity;
use crate::peers::directory::PeerDirectory;
use std::collections::BTreeMap;
use std::sync::Arc;
use synod_api::types::AnchorStatus;
use synod_chain::Wallet;
use synod_election::{AnchorCheck, Identity};
use synod_kv::Namespaces;
use synod_log::Log;
use synod_replica::HostError;
use synod_replica::{
    AnchorSettings, AnchorState, Anchored, Concern, Controller, Host, Parts, Settings, Warning,
};
use synod_wire::{Address, ChainView, Hash, Incarnation, Token};

pub(super) fn controller(
    cx: &Arc<Context>,
    setup: &Setup,
    wallet: &Arc<Wallet>,
    me: Identity,
    view: ChainView,
) -> Controller {
    let settings = Settings {
        timing: cx.config.timing.clone(),
        confirmations: cx.config.confirmations,
        fast_elections: setup.fast_elections,
        rollback_tolerance: setup.rollback_tolerance,
        anchors: setup.anchor.map(|options| AnchorSettings {
            interval_ms: options.interval_ms,
            request_interval_ms: options.request_interval_ms,
            overdue_ms: options.overdue_ms,
            pause: options.pause,
            final_after_s: options.final_after_s,
        }),
        genesis: genesis(&cx.config),
    };
    let parts = Parts {
        log: Log::clone(&setup.log),
        fence: Arc::clone(&cx.gate),
        host: Box::new(NodeHost {
            cx: Arc::clone(cx),
            directory: Arc::clone(&setup.sockets.directory),
            anchor: setup.anchor,
            alerts: Alerts::default(),
            log: Log::clone(&setup.log),
            wallet: Arc::clone(wallet),
        }),
        contracts: Arc::new(OnChain {
            chain: setup.chain.clone(),
            wallet: Arc::clone(wallet),
            anchors: cx.polls.anchors.contract.clone(),
            metrics: Arc::clone(&cx.metrics),
        }),
        epoch: setup.clock.epoch().into(),
        leaving: cx.commands.leaving.subscribe(),
    };
    Controller::new(settings, me, view, parts)
}

struct NodeHost {
    /// Its session and incarnation are those of the start, and are not used here.
    cx: Arc<Context>,
    directory: Arc<PeerDirectory>,
    anchor: Option<AnchorOptions>,
    alerts: Alerts,
    log: Log,
    wallet: Arc<Wallet>,
}

impl Host for NodeHost {
    fn read_chain(&mut self) {
        self.cx.polls.ask();
    }

    fn set_concern(&mut self, concern: Option<Concern>) {
        self.cx.polls.set_concern(concern.map(|it| match it {
            Concern::Membership => Reason::Membership,
            Concern::Suspicion => Reason::Suspicion,
            Concern::Election => Reason::Election,
        }));
    }

    fn is_outdated(&self, block: Hash) -> bool {
        self.cx.polls.is_outdated(block)
    }

    fn anchor_at(&self, block: Hash) -> Option<Option<Anchored>> {
        let (_, anchor) = self.cx.polls.anchors.at(block)?;
        Some(anchor.map(|it| Anchored {
            size: it.size,
            root: it.root,
            recovery_term: it.recovery_term,
            block_time: it.block_time,
            term: it.term,
        }))
    }

    fn saves_gas(&self) -> bool {
        let (status, keeps_reserve) = (&self.cx.status, self.anchor.is_some_and(|it| it.reserve));
        keeps_reserve
            && status
                .look(|it| it.gas)
                .is_some_and(|gas| status.is_gas_low(&gas))
    }

    fn anchor_request(&self) -> u64 {
        self.log
            .with_state(|it| it.get::<Namespaces>().anchor_request())
    }

    fn anchor_requests(&self) -> Vec<(Address, u64)> {
        self.log
            .with_state(|it| it.get::<Namespaces>().anchor_requests())
    }

    fn request_gas_percent(&self) -> u64 {
        let status = &self.cx.status;
        if status
            .look(|it| it.gas)
            .is_none_or(|it| status.is_gas_low(&it))
        {
            return 0;
        }
        // Elections have one half of the budget to themselves, and routine anchors a further quarter.
        let quarter_wei = self.cx.config.gas_budget_wei / 4;
        self.wallet.left_today().map_or(100, |left_wei| {
            let spare_wei = left_wei.saturating_sub(3 * quarter_wei);
            spare_wei.div_ceil((quarter_wei / 100).max(1)).min(100) as u64
        })
    }

    fn follow_peers(&mut self, view: &ChainView, replicas: &[Token]) {
        self.directory.follow(view, replicas);
    }

    fn removed_peers(&self) -> BTreeMap<Token, Incarnation> {
        self.directory.ended()
    }

    fn keeps_out(&self, token: Token) -> bool {
        self.directory.keeps_out(token)
    }

    fn end_founding(&mut self) -> Result<(), HostError> {
        self.cx.disk.end_founding().map_err(Into::into)
    }

    fn end_refilling(&mut self) -> Result<(), HostError> {
        self.cx.disk.end_refilling().map_err(Into::into)
    }

    fn affords_restart(&self) -> bool {
        // A registration costs about two elections. The rest is a margin for rising fees.
        const ELECTIONS: u128 = 5;
        let budget_wei = self.wallet.left_today().unwrap_or(u128::MAX);
        (self.cx.status.look(|status| status.gas))
            .is_some_and(|gas| gas.balance_wei.min(budget_wei) / ELECTIONS >= gas.election_wei)
    }

    fn take_successor(&mut self) -> Option<Token> {
        crate::lock(&self.cx.commands.successor).take()
    }

    fn release(&mut self) {
        self.cx.commands.release();
    }

    fn warn(&mut self, warning: Warning) {
        match warning {
            Warning::Disputed => {
                let text = "the other nodes reject this leader's entries. Either its RPC endpoint shows a different \
                    membership than theirs, or its clock is ahead. Check both. Another node may take over as leader";
                self.cx.say(Severity::Warn, text);
            }
            Warning::Deposed { term, successor } => {
                let successor = successor.map_or("there is no leader".to_owned(), |leader| {
                    format!("node {leader} is the leader")
                });
                let text = format!("no longer the leader: in term {term}, {successor}");
                self.cx.alert(Alert::Deposed, &text);
            }
            Warning::CannotPay(why) => self.cx.alert(Alert::GasLow, &why),
        }
    }

    fn show_anchor(&mut self, now: u64, state: AnchorState) {
        let Some(options) = self.anchor else { return };
        self.alerts.warn_if_unproven(&self.cx, now, state.check);
        let (mut status, anchor) = (AnchorStatus::default(), state.anchor);
        let checked = anchor.filter(|_| state.check == AnchorCheck::Passed);
        let (term, size) = checked
            .map(|it| (it.recovery_term, it.size))
            .unwrap_or_default();
        self.cx.metrics.show_checked_anchor(term, size);
        status.contract = options.contract.to_string();
        status.interval_s = options.interval_ms / 1_000;
        status.size = anchor.map_or(0, |anchor| anchor.size);
        status.recovery_term = anchor.map_or(0, |anchor| anchor.recovery_term.0);
        status.root = anchor.map(|anchor| anchor.root.to_string());
        status.block_time = anchor.map(|anchor| anchor.block_time);
        status.unanchored_s = state.unanchored_ms / 1_000;
        (status.overdue, status.conflict, status.writes_paused) =
            (state.overdue, state.conflict, state.writes_paused);
        status.error = state.error;
        self.cx.metrics.show_anchor(status);
    }
}
