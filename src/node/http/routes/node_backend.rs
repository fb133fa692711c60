//! Implements [`Backend`] for a real node, mostly by calling the methods that the subject files define.

use super::ledger::{balance_sheet, trade_page, vector_clock};
use super::prelude::*;
use crate::http::backend::{
    AdoptionRefused, Boot, Increment, IncrementRefused, TradeRefused, Wanted,
};
use crate::identity::attester::ChallengeRefused;
use crate::observe::events::Events;
use std::net::IpAddr;
use synod_api::types::Consistency;
use synod_ledger::Word;
use synod_log::ProposeError;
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
            // whoever is on this machine may read, and be a stranger
            (!reads).then(|| snapshot.clone().for_strangers().summary)
        });
        match refused {
            Some(why) if why.is_empty() => Err("this node is starting".to_owned()),
            Some(why) => Err(why),
            None => log.and_then(|it| it.status().fault).map_or(Ok(()), Err),
        }
    }

    fn counter(&self) -> types::Counter {
        self.counter_value()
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

    fn increment(&self, wish: Increment) -> Pending<(types::Incremented, bool), IncrementRefused> {
        self.propose_increment(wish)
    }

    fn balances(&self) -> types::Balances {
        balance_sheet(self, &self.status.read())
    }

    fn trades(&self, from: u64, limit: u32) -> types::TradesPage {
        trade_page(self, &self.status.read(), from, limit)
    }

    fn clock(&self) -> types::ClockView {
        vector_clock(self, &self.status.read())
    }

    fn trade(&self, wish: types::TradeWish) -> Pending<(types::TradeEnd, bool), TradeRefused> {
        self.offer_trade(wish)
    }

    fn proofs(&self, from: u64, limit: u32) -> types::Proofs {
        self.proofs_from(from, limit)
    }

    fn peers(&self) -> types::Peers {
        self.peer_list()
    }

    fn info(&self) -> types::Info {
        self.node_info()
    }

    fn wallet_info(&self) -> types::WalletInfo {
        self.wallet_details()
    }

    fn attestation(
        &self,
        from: Option<IpAddr>,
        nonce: [u8; 32],
    ) -> Pending<Vec<u8>, ChallengeRefused> {
        self.challenge(from, nonce)
    }

    fn evidence(&self) -> Option<types::EvidenceDocument> {
        self.document()
    }

    fn boot(&self) -> Boot {
        self.current_boot()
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
        self.metrics.render()
    }

    fn call_election(&self) -> Pending<String, String> {
        let commands = Arc::clone(&self.commands);
        async move { commands.call_election().await }.boxed()
    }

    fn say_of_trade(&self, id: TradeId, word: Word) -> Pending<String, String> {
        let commands = Arc::clone(&self.commands);
        async move { commands.say_of(id, word).await }.boxed()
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
