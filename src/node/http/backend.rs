//! What the API shows of this node: facts, log and counts, put together by hand. Shows, never decides: it starts
//! increments and passes wishes, calls for elections and farewells on; the log and the machines decide.

mod admission;
mod attestation;
mod describe;
mod evidence;
mod increment;
mod members;
mod owner;
mod readiness;
mod telling;
mod trades;

use crate::clock::wall_seconds;
use crate::config::Config;
use crate::config::advertised;
use crate::contract::gas::ELECTIONS_LOW;
use crate::driver::commands::CommandQueue;
use crate::http::{
    AdoptionRefused, Backend, Boot, Increment, IncrementRefused, Reader, TradeRefused, Wanted,
};
use crate::identity::adoption::Adoption;
use crate::identity::attester::{Attester, ChallengeRefused};
use crate::observe::events::Events;
use crate::observe::metrics::Metrics;
use crate::observe::status::{SharedStatus, StatusSnapshot};
use crate::peers::admission::Admissions;
use describe::{missing, operation};
use futures_util::future::{BoxFuture, FutureExt};
use increment::{leader, peer_url};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use synod_api::types;
use synod_api::types::Consistency;
use synod_chain::{Chain as ContractChain, Wallet, in_ether};
use synod_counter::{Add, Engine, Gate, ProposeError, WriteKey};
use synod_ledger::Word;
use synod_net::links::Links;
use synod_wire::{Address, Token, TradeId};
use tokio::sync::{Semaphore, broadcast};

/// An increment that is not applied by then is answered with "unknown".
const INCREMENT_DEADLINE: Duration = Duration::from_secs(5);
/// A read that is not fresh enough by then is refused.
const READ_DEADLINE: Duration = Duration::from_secs(3);
const RETRY_AFTER_S: u64 = 1;

/// Parts that exist only after the registration.
struct Late {
    engine: Engine,
    links: Links,
    gate: Arc<Gate>,
    admissions: Arc<Admissions>,
}

/// The API's view of one node.
pub struct NodeBackend {
    config: Arc<Config>,
    board: Arc<SharedStatus>,
    metrics: Arc<Metrics>,
    desk: Arc<CommandQueue>,
    adoption: Arc<Adoption>,
    /// Whoever brings a signature is judged alone.
    judging: Arc<Semaphore>,
    chain: OnceLock<ContractChain>,
    purse: OnceLock<Arc<Wallet>>,
    attester: OnceLock<Arc<Attester>>,
    late: OnceLock<Late>,
    events: Arc<Events>,
}

impl NodeBackend {
    /// Before the registration: phase, wallet and what is missing can be shown already.
    pub fn new(
        config: Arc<Config>,
        board: Arc<SharedStatus>,
        metrics: Arc<Metrics>,
        desk: Arc<CommandQueue>,
        adoption: Arc<Adoption>,
    ) -> Self {
        Self {
            config,
            board,
            metrics,
            desk,
            adoption,
            judging: Arc::new(Semaphore::new(1)),
            chain: OnceLock::new(),
            purse: OnceLock::new(),
            attester: OnceLock::new(),
            late: OnceLock::new(),
            events: Arc::default(),
        }
    }

    /// The contract answers: owners can be asked for.
    pub fn follow(&self, chain: &ContractChain) {
        // once per boot; a second call would change nothing
        let _ = self.chain.set(chain.clone());
    }

    /// Who we are: from here on there is a wallet, which may hold something.
    pub fn identify(&self, wallet: &Arc<Wallet>) {
        // once per boot; a second call would change nothing
        let _ = self.purse.set(Arc::clone(wallet));
    }

    /// Registered: the log can be shown and written.
    pub fn connect(
        &self,
        engine: Engine,
        links: Links,
        gate: Arc<Gate>,
        admissions: Arc<Admissions>,
    ) {
        self.metrics.follow_links(links.clone());
        // once per boot; a second call would change nothing
        let _ = self.late.set(Late {
            engine,
            links,
            gate,
            admissions,
        });
    }

    fn instance(facts: &StatusSnapshot) -> String {
        facts
            .instance_id
            .map(|id| hex::encode(id.0))
            .unwrap_or_default()
    }

    fn chain(&self, facts: &StatusSnapshot) -> types::Chain {
        types::Chain {
            chain_id: self.config.chain_id,
            contract: self.config.contract.to_string(),
            rpc: self.config.rpc_shown(),
            block: facts.view.as_ref().map(|view| view.block.number),
            reachable: facts.chain_trouble.is_none(),
            why: facts.chain_trouble.as_ref().map(|it| it.whole.clone()),
            gas: facts.gas.map(|gas| types::Gas {
                balance: in_ether(gas.balance_wei),
                election: in_ether(gas.election_wei),
                elections_left: gas.elections(),
                low: gas.elections() < ELECTIONS_LOW,
            }),
        }
    }
}

fn text_keys(counts: BTreeMap<&'static str, u64>) -> BTreeMap<String, u64> {
    counts
        .into_iter()
        .map(|(reason, count)| (reason.to_owned(), count))
        .collect()
}

impl Backend for NodeBackend {
    fn status(&self, reader: Reader) -> types::Status {
        let facts = self.facts_for(reader);
        self.show(&facts);
        let counted = self.metrics.counted();
        let leader = leader(&facts);
        let mut status = types::Status {
            instance_id: Self::instance(&facts),
            token_id: self.config.token.0,
            wallet_address: facts
                .wallet
                .map(|wallet| wallet.to_string())
                .unwrap_or_default(),
            host_key_address: facts
                .wallet
                .map(|wallet| wallet.to_string())
                .unwrap_or_default(),
            is_leader: facts.in_office,
            takes_writes: facts.takes_writes(),
            current_leader: Address::ZERO.to_string(),
            leader_token: leader.map(|token| token.0),
            last_leader_heartbeat: facts.leader_heard_at,
            incarnation: facts.incarnation.0,
            muted: facts.muted,
            phase: facts.phase.name().to_owned(),
            summary: facts.summary.clone(),
            missing: facts.missing.iter().map(missing).collect(),
            chain: self.chain(&facts),
            frames: types::Frames {
                sent: counted.sent,
                received: counted.received,
                by_way: counted.by_way,
                refused: counted.refused,
            },
            links: types::Links {
                open: counted.links.open,
                accepted: counted.links.accepted + counted.links.dialled,
                refused: text_keys(counted.links.refused),
            },
            ledger: trades::causal(&facts.ledger.stats),
            contradictions: facts
                .ledger
                .contradictions
                .iter()
                .map(|(t, _)| t.0)
                .collect(),
            attestation: facts.attestation.clone(),
            ..types::Status::default()
        };
        if let Some(view) = &facts.view {
            let own = view.members.iter().find(|m| m.token == self.config.token);
            status.name = own.map(|m| m.name.clone()).unwrap_or_default();
            status.total_active_nodes = view.members.iter().filter(|m| m.active).count() as u64;
            status.required_votes = view.quorum();
            status.term = view.term.0;
            if let Some(leader) = leader.and_then(|token| view.member(token)) {
                status.current_leader = leader.wallet.to_string();
            }
        }
        if let Some(late) = self.late.get() {
            late.describe(&mut status);
        }
        status.log.skipped = counted.alarms.values().sum();
        status
    }

    fn admission(&self) -> types::AdmissionStatus {
        self.admission_status()
    }

    fn members(&self) -> types::Members {
        self.listed()
    }

    fn readiness(&self, reader: Reader) -> Vec<types::Part> {
        self.parts(reader)
    }

    fn verdict(&self, token: Token) -> Option<types::MemberVerdict> {
        self.opened(token)
    }

    fn readable(&self) -> Result<(), String> {
        let late = self.late.get();
        let refused = self.board.look(|facts| {
            let reads = late.is_some() && !facts.muted && !facts.summary.is_empty();
            // whoever is on this machine may read, and be a stranger
            (!reads).then(|| facts.clone().for_strangers().summary)
        });
        match refused {
            Some(why) if why.is_empty() => Err("this node is starting".to_owned()),
            Some(why) => Err(why),
            None => late.map_or(Ok(()), |late| late.engine.view().fault.map_or(Ok(()), Err)),
        }
    }

    fn counter(&self) -> types::Counter {
        let look = |facts: &StatusSnapshot| (Self::instance(facts), facts.in_office);
        let (instance_id, is_leader) = self.board.look(look);
        let (value, applied_index) = self.late.get().map_or((0, 0), |late| {
            late.engine
                .with_state(|state| (state.value, state.applied_index))
        });
        types::Counter {
            value,
            instance_id,
            is_leader,
            applied_index,
            consistency: Consistency::Local,
        }
    }

    fn log(&self, from: u64, limit: u32) -> types::LogPage {
        let Some(late) = self.late.get() else {
            return types::LogPage::default();
        };
        late.engine.with_state(|state| {
            let total = state.operations_total;
            let first = total.saturating_sub(state.operations.len() as u64);
            let start = from.clamp(first, total);
            let end = start.saturating_add(limit.into()).min(total);
            let place = |position: u64| usize::try_from(position - first).unwrap_or(usize::MAX);
            let kept = state.operations.range(place(start)..place(end));
            types::LogPage {
                operations: kept.map(operation).collect(),
                total_operations: total,
                first,
                next: (end < total).then_some(end),
                applied_index: state.applied_index,
                consistency: Consistency::Local,
            }
        })
    }

    fn refresh(&self, wanted: Wanted) -> BoxFuture<'static, Result<(), String>> {
        let engine = self.late.get().map(|late| late.engine.clone());
        async move {
            let engine = engine.ok_or("this node is starting")?;
            let fresh = async {
                if wanted.consistency == Consistency::Linearizable {
                    engine.catch_up(wanted.traced, READ_DEADLINE).await?;
                }
                engine.applied(wanted.min_index, READ_DEADLINE).await
            };
            match tokio::time::timeout(READ_DEADLINE, fresh).await {
                Ok(Ok(_)) => Ok(()),
                Ok(Err(ProposeError::Unavailable { why } | ProposeError::Unknown { why })) => {
                    Err(why)
                }
                Ok(Err(ProposeError::NotLeader { .. })) => {
                    Err("the leader changed during the read".to_owned())
                }
                Err(_) => Err(format!(
                    "the read timed out after {} s",
                    READ_DEADLINE.as_secs()
                )),
            }
        }
        .boxed()
    }

    fn increment(
        &self,
        wish: Increment,
    ) -> BoxFuture<'static, Result<(types::Incremented, bool), IncrementRefused>> {
        let engine = match self.whom_to_ask(&wish) {
            Ok(engine) => engine,
            Err(refused) => return futures_util::future::ready(Err(refused)).boxed(),
        };
        let add = Add {
            count: wish.count,
            key: wish.key.as_deref().map(WriteKey::of),
        };
        async move {
            let added = match wish.forward {
                true => {
                    let traced = wish.traced;
                    engine.forward_traced(add, traced, INCREMENT_DEADLINE).await
                }
                false => engine.add(add, INCREMENT_DEADLINE).await,
            };
            increment::told(added)
        }
        .boxed()
    }

    fn balances(&self) -> types::Balances {
        trades::balances(self, &self.board.read())
    }

    fn trades(&self, from: u64, limit: u32) -> types::TradesPage {
        let late = self.late.get();
        late.map_or_else(types::TradesPage::default, |late| {
            trades::page(late, &self.board.read(), from, limit)
        })
    }

    fn clock(&self) -> types::ClockView {
        trades::clock(self, &self.board.read())
    }

    fn trade(
        &self,
        wish: types::TradeWish,
    ) -> BoxFuture<'static, Result<(types::TradeEnd, bool), TradeRefused>> {
        let facts = self.board.read();
        if let Err(why) = self.readable().and_then(|()| facts.writable()) {
            let refused = TradeRefused::Unavailable {
                why,
                retry_after_s: RETRY_AFTER_S,
            };
            return futures_util::future::ready(Err(refused)).boxed();
        }
        let known = trades::is_known(self, &facts, &wish);
        if let Some(refused) = self.kept_out(&wish, &facts).filter(|_| !known) {
            return futures_util::future::ready(Err(refused)).boxed();
        }
        let active = trades::active(self, &facts);
        let engine = self.late.get().map(|late| late.engine.clone());
        trades::trade(Arc::clone(&self.desk), engine, active, wish).boxed()
    }

    fn proofs(&self, from: u64, limit: u32) -> types::Proofs {
        self.proofs_from(from, limit)
    }

    fn peers(&self) -> types::Peers {
        let facts = self.board.read();
        let url = |token: &Token| peer_url(&facts, *token, &self.config.gateways);
        let peers: Vec<String> = facts.peers.keys().filter_map(url).collect();
        types::Peers {
            count: peers.len() as u64,
            peers,
            timestamp: wall_seconds(),
            instance_id: Self::instance(&facts),
        }
    }

    fn info(&self) -> types::Info {
        let facts = self.board.read();
        types::Info {
            instance_id: Self::instance(&facts),
            connection_url: advertised::own(&self.config, facts.instance_id).unwrap_or_default(),
            contract_address: self.config.contract.to_string(),
            rpc_url: self.config.rpc_shown(),
            registered: facts.incarnation.0 > 0,
            timestamp: wall_seconds(),
        }
    }

    fn wallet_info(&self) -> types::WalletInfo {
        let facts = self.board.read();
        let instance = Self::instance(&facts);
        let address = facts.wallet.map(|w| w.to_string()).unwrap_or_default();
        types::WalletInfo {
            kind: "dstack".to_owned(),
            address: address.clone(),
            key_path: format!("synod/wallet/{instance}/<salt>"),
            key_purpose: format!(
                "synod-v1:{}:{}:{instance}",
                self.config.chain_id, self.config.contract
            ),
            socket: facts.socket.clone(),
            host_key_address: address,
            instance_id: instance,
        }
    }

    fn attestation(
        &self,
        from: Option<IpAddr>,
        nonce: [u8; 32],
    ) -> BoxFuture<'static, Result<Vec<u8>, ChallengeRefused>> {
        self.challenge(from, nonce)
    }

    fn evidence(&self) -> Option<types::EvidenceDocument> {
        self.document()
    }

    fn boot(&self) -> Boot {
        self.whose()
    }

    fn adopt(&self, signature: Vec<u8>) -> BoxFuture<'static, Result<String, AdoptionRefused>> {
        self.take_adoption(signature)
    }

    fn leave(&self, refund: bool) -> BoxFuture<'static, Result<String, String>> {
        self.say_goodbye(refund)
    }

    fn events(&self) -> Arc<Events> {
        Arc::clone(&self.events)
    }

    fn metrics(&self) -> String {
        self.show(&self.board.read());
        self.metrics.render()
    }

    fn call_election(&self) -> BoxFuture<'static, Result<String, String>> {
        let desk = Arc::clone(&self.desk);
        async move { desk.call_election().await }.boxed()
    }

    fn say_of_trade(&self, id: TradeId, word: Word) -> BoxFuture<'static, Result<String, String>> {
        let desk = Arc::clone(&self.desk);
        async move { desk.say_of(id, word).await }.boxed()
    }

    fn recover(&self) -> BoxFuture<'static, Result<String, String>> {
        let desk = Arc::clone(&self.desk);
        async move { desk.recover().await }.boxed()
    }

    fn lines(&self) -> (Vec<String>, broadcast::Receiver<String>) {
        self.desk.notifier.lines()
    }

    fn quit(&self) {
        self.desk.quit();
    }
}
