//! Implements [`Backend`] for a real node, and leaves the longer methods to the subject files.

use super::ledger::{balance_sheet, vector_clock};
use super::prelude::*;
use crate::config::advertised;
use crate::http::backend::{
    AdoptionRefused, Boot, Increment, IncrementRefused, TradeRefused, Wanted,
};
use crate::http::node::{peer_url, read_failure};
use crate::identity::attester::{Asker, ChallengeRefused};
use crate::observe::events::Events;
use crate::observe::levels::check_required;
use std::net::IpAddr;
use synod_api::types::Consistency;
use synod_ledger::TradeDecision;
use synod_wire::TradeId;
use tokio::sync::broadcast;

/// The timeout of a linearizable read.
const READ_DEADLINE: Duration = Duration::from_secs(3);

impl Backend for NodeBackend {
    fn status(&self, reader: Reader) -> types::Status {
        self.node_status(reader)
    }

    fn members(&self) -> types::Members {
        self.member_list()
    }

    fn readiness(&self, reader: Reader) -> Vec<types::Part> {
        self.parts(reader)
    }

    fn verdict(&self, token: Token) -> Option<types::MemberVerdict> {
        self.member_verdict(token)
    }

    fn readable(&self) -> Result<(), String> {
        let log = self.replica();
        let refused = self.status.look(|snapshot| {
            let reads = log.is_some() && !snapshot.muted && !snapshot.summary.is_empty();
            // A local client may read without a credential, so it gets only the public text.
            (!reads).then(|| snapshot.clone().for_unauthenticated().summary)
        });
        match refused {
            Some(why) if why.is_empty() => Err("this node is starting".to_owned()),
            Some(why) => Err(why),
            None => log.map_or(Ok(()), |log| match log.stop_reason() {
                Some(why) => Err(why),
                None => check_required(log.feature_level()),
            }),
        }
    }

    fn counter(&self) -> types::Counter {
        let look = |snapshot: &StatusSnapshot| (instance_id(snapshot), snapshot.is_leading);
        let (instance_id, is_leader) = self.status.look(look);
        let (value, applied_index) =
            self.with_state(|state| (state.value, state.log.applied_index));
        types::Counter {
            value,
            instance_id,
            is_leader,
            applied_index,
            consistency: Consistency::Local,
        }
    }

    fn log(&self, from: u64, limit: u32) -> types::LogPage {
        self.log_page(from, limit)
    }

    fn refresh(&self, wanted: Wanted) -> Pending<(), String> {
        let log = self.replica().cloned();
        async move {
            let log = log.ok_or("this node is starting")?;
            let fresh = async {
                if wanted.consistency == Consistency::Linearizable {
                    log.read_barrier(wanted.traced, READ_DEADLINE).await?;
                }
                log.wait_applied(wanted.min_index, READ_DEADLINE).await
            };
            let late = |_| format!("the read timed out after {} s", READ_DEADLINE.as_secs());
            let refreshed = tokio::time::timeout(READ_DEADLINE, fresh).await;
            refreshed.map_err(late)?.map(drop).map_err(read_failure)
        }
        .boxed()
    }

    fn increment(&self, order: Increment) -> Pending<(types::Incremented, bool), IncrementRefused> {
        self.propose_increment(order, None)
    }

    fn balances(&self) -> types::Balances {
        balance_sheet(self, &self.status.read())
    }

    fn trades(&self, from: u64, limit: u32) -> types::TradesPage {
        self.trade_page_now(from, limit)
    }

    fn clock(&self) -> types::ClockView {
        vector_clock(self, &self.status.read())
    }

    fn trade(&self, order: types::TradeOrder) -> Pending<(types::TradeEnd, bool), TradeRefused> {
        self.offer_trade(order)
    }

    fn proofs(&self, from: u64, limit: u32) -> types::Proofs {
        self.proofs_from(from, limit)
    }

    fn peers(&self) -> types::Peers {
        let snapshot = self.status.read();
        let url = |token: &Token| peer_url(&snapshot, *token, &self.config.gateways);
        let peers: Vec<String> = snapshot.peers.keys().filter_map(url).collect();
        types::Peers {
            count: peers.len() as u64,
            peers,
            timestamp: wall_seconds(),
            instance_id: instance_id(&snapshot),
        }
    }

    fn info(&self) -> types::Info {
        let snapshot = self.status.read();
        types::Info {
            instance_id: instance_id(&snapshot),
            connection_url: advertised::own(&self.config, snapshot.instance_id).unwrap_or_default(),
            contract_address: self.config.contract.to_string(),
            rpc_url: self.config.rpc_shown(),
            registered: snapshot.incarnation.0 > 0,
            timestamp: wall_seconds(),
        }
    }

    fn wallet_info(&self) -> types::WalletInfo {
        let snapshot = self.status.read();
        let instance = instance_id(&snapshot);
        let address = snapshot.wallet.map(|w| w.to_string()).unwrap_or_default();
        types::WalletInfo {
            kind: "dstack".to_owned(),
            address: address.clone(),
            key_path: format!("synod/wallet/{instance}/<salt>"),
            key_purpose: format!(
                "synod-v1:{}:{}:{instance}",
                self.config.chain_id, self.config.contract
            ),
            socket: snapshot.socket.clone(),
            host_key_address: address,
            instance_id: instance,
        }
    }

    fn attestation(
        &self,
        from: Option<IpAddr>,
        nonce: [u8; 32],
    ) -> Pending<Vec<u8>, ChallengeRefused> {
        let Some(attester) = self.attester.get().cloned() else {
            return ready(Err(ChallengeRefused::not_yet())).boxed();
        };
        let who = from.map_or(Asker::Owner, Asker::Address);
        async move { attester.challenge(who, nonce).await }.boxed()
    }

    fn evidence(&self) -> Option<types::EvidenceDocument> {
        let held = self.attester.get()?.current()?;
        Some(types::EvidenceDocument {
            hash: hex::encode(held.hash.0),
            json: held.bytes.clone(),
        })
    }

    /// While it waits for its adoption the owner is known from there, later from the contract's list.
    fn boot(&self) -> Boot {
        let (token, leaving) = (self.config.token, self.commands.is_leaving());
        self.status.update(|snapshot| {
            let member = snapshot.view.as_ref().and_then(|view| view.member(token));
            // A deactivated token is not listed, and its owner must still be able to retry the refund.
            let former = snapshot.registered_for.filter(|_| leaving);
            let owner = member.map(|member| member.owner).or(former);
            Boot {
                token,
                incarnation: snapshot.incarnation,
                owner: owner.or(snapshot.asked.map(|asked| asked.owner)),
            }
        })
    }

    fn adopt(&self, signature: Vec<u8>) -> Pending<String, AdoptionRefused> {
        self.take_adoption(signature)
    }

    fn leave(&self, refund: bool) -> Pending<String, String> {
        self.start_leaving(refund)
    }

    fn events(&self) -> Arc<Events> {
        Arc::clone(&self.events)
    }

    fn metrics(&self) -> String {
        self.update_metrics(&self.status.read());
        if let Some(etcd) = self.etcd.get() {
            self.metrics.show_kv(etcd.metrics());
        }
        self.metrics.render()
    }

    fn call_election(&self) -> Pending<String, String> {
        let commands = Arc::clone(&self.commands);
        async move { commands.call_election().await }.boxed()
    }

    fn decide_trade(&self, id: TradeId, decision: TradeDecision) -> Pending<String, String> {
        let commands = Arc::clone(&self.commands);
        async move { commands.decide(id, decision).await }.boxed()
    }

    fn recover(&self) -> Pending<String, String> {
        let commands = Arc::clone(&self.commands);
        async move { commands.recover().await }.boxed()
    }

    fn lines(&self) -> (Vec<String>, broadcast::Receiver<String>) {
        self.commands.notifier.lines()
    }

    fn quit(&self) {
        self.commands.quit();
    }
}
