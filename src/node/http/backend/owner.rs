//! What only whoever owns the token decides: that this wallet may register it, and that the node leaves.

use super::NodeBackend;
use crate::driver::commands::CommandQueue;
use crate::driver::departure::Turn;
use crate::http::{AdoptionRefused, Boot};
use crate::identity::adoption::signed;
use crate::observe::status::{Phase, StatusSnapshot};
use futures_util::future::{BoxFuture, FutureExt, ready};
use std::sync::Arc;
use std::time::Duration;
use synod_chain::{Chain, ChainError, Sent, Wallet, in_ether, transaction};
use synod_cluster::removal_timeout;
use synod_counter::Engine;
use synod_wire::{Address, Hash, Token};
use tokio::time::Instant;

/// A wrong signature keeps the next one waiting so long.
const WRONG_COSTS: Duration = Duration::from_millis(500);
/// How long a request to leave waits for the outcome. The API ends every request after 30 s.
const LEAVE_WAIT_MAX: Duration = Duration::from_secs(25);
/// After a slow departure the node stays this long, so that a client between two requests gets the outcome.
const LINGER: Duration = Duration::from_secs(5);

impl NodeBackend {
    /// While it waits for its adoption the owner is known from there, later from the contract's list.
    pub(super) fn whose(&self) -> Boot {
        let (token, leaving) = (self.config.token, self.desk.is_leaving());
        self.board.update(|facts| {
            let member = facts.view.as_ref().and_then(|view| view.member(token));
            // A deactivated token is not listed, and its owner must still be able to retry the refund.
            let former = facts.registered_for.filter(|_| leaving);
            let owner = member.map(|member| member.owner).or(former);
            Boot {
                token,
                incarnation: facts.incarnation,
                owner: owner.or(facts.asked.map(|asked| asked.owner)),
            }
        })
    }

    pub(super) fn take_adoption(
        &self,
        signature: Vec<u8>,
    ) -> BoxFuture<'static, Result<String, AdoptionRefused>> {
        let facts = self.board.read();
        let waits = facts.phase == Phase::WaitingForAdoption;
        let (Some(asked), Some(chain), true) = (facts.asked, self.chain.get(), waits) else {
            let phase = facts.phase.name().to_owned();
            return ready(Err(AdoptionRefused::NotAsked { phase })).boxed();
        };
        let unavailable = |why: String| AdoptionRefused::Unavailable { why };
        // what the owner's key signed is known at once, so that no stranger keeps it out; else the chain's endpoints are asked, one question at a time
        let turn = match asked.by_key(&chain.domain(), &signature) {
            Some(_) => None,
            None => match Arc::clone(&self.judging).try_acquire_owned() {
                Ok(turn) => Some(turn),
                Err(_) => {
                    let why = "another adoption signature is being verified";
                    return ready(Err(unavailable(why.to_owned()))).boxed();
                }
            },
        };
        let (chain, adoption) = (chain.clone(), Arc::clone(&self.adoption));
        async move {
            let _turn = turn;
            let found = signed(&chain, &asked, &signature).await.map_err(|why| {
                // anybody may bring a signature
                tracing::info!("cannot verify an adoption signature: {why}");
                unavailable(why.aloud().to_owned())
            });
            if !found? {
                tokio::time::sleep(WRONG_COSTS).await;
                return Err(AdoptionRefused::Wrong {
                    why: format!(
                        "This is not the signature of {} for adopting wallet {} of instance {} for token {} with \
                         number {}. To see what to sign, run synod contract adopt --print.",
                        asked.owner, asked.wallet, asked.instance_id, asked.token, asked.number
                    ),
                });
            }
            let kept = adoption.keep(signature);
            kept.map_err(|why| unavailable(why.to_string()))?;
            Ok(format!(
                "adopted by {}; this node will register as soon as it has gas",
                asked.owner
            ))
        }
        .boxed()
    }

    /// Deactivate, pay out, end: in this order, since the first two take gas. A node that is not registered, or not any more, only pays out.
    pub(super) fn say_goodbye(&self, refund: bool) -> BoxFuture<'static, Result<String, String>> {
        let token = self.config.token;
        let refused = |why: &str| ready(Err(why.to_owned())).boxed();
        let Some((chain, wallet)) = self.chain.get().zip(self.purse.get()) else {
            return refused(
                "this node has no wallet yet, so it is not registered; stop the process instead",
            );
        };
        let Some((owner, tie)) = self.board.update(|facts| tie(facts, token)) else {
            return refused("this node is registering; retry in a few seconds");
        };
        let farewell = Farewell {
            chain: chain.clone(),
            wallet: Arc::clone(wallet),
            desk: Arc::clone(&self.desk),
            token,
            owner,
            tie,
            engine: self.late.get().map(|late| late.engine.clone()),
            longest: removal_timeout(self.config.confirmations),
        };
        match self.desk.departure.begin(refund) {
            Turn::Conflict => {
                return refused("this node is already leaving, with another choice of refund");
            }
            Turn::Join => {}
            Turn::Start => {
                self.desk.leave(true);
                // It continues if the client disconnects, or nothing would stop the node.
                tokio::spawn(farewell.run(refund));
            }
        }
        let desk = Arc::clone(&self.desk);
        async move { desk.departure.outcome(LEAVE_WAIT_MAX).await }.boxed()
    }
}

/// What binds a node to the contract.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tie {
    /// Nothing yet: it waits for its adoption or for gas.
    Waits,
    /// Its registration.
    Registered,
    /// The token was sold, or the registration ended otherwise: what is left is a vote in the log, until the others have taken it out.
    Over,
}

/// And who gets the rest of its gas: whoever held the token when this boot registered, since a buyer has not paid for it. None: neither is known at this
/// moment.
fn tie(facts: &StatusSnapshot, token: Token) -> Option<(Address, Tie)> {
    let Some(owner) = facts.registered_for else {
        return facts.asked.map(|asked| (asked.owner, Tie::Waits));
    };
    let view = facts.view.as_ref();
    match view.is_none_or(|view| view.member(token).is_some()) {
        true => Some((owner, Tie::Registered)),
        false => Some((owner, Tie::Over)),
    }
}

/// For the others to get what a leader that leaves has written.
const TAIL_WITHIN: Duration = Duration::from_secs(5);
/// Several looks of the driver, which puts the pen down.
const PEN_DOWN: Duration = Duration::from_millis(200);

async fn all_is_committed(engine: &Engine) {
    loop {
        tokio::time::sleep(PEN_DOWN).await;
        let view = engine.view();
        if view.committed >= view.position.index {
            return;
        }
    }
}

/// What it takes to go.
struct Farewell {
    chain: Chain,
    wallet: Arc<Wallet>,
    desk: Arc<CommandQueue>,
    token: Token,
    owner: Address,
    tie: Tie,
    /// None: it is not registered.
    engine: Option<Engine>,
    longest: Duration,
}

impl Farewell {
    async fn run(self, refund: bool) {
        let start = Instant::now();
        let outcome = self.leave(refund).await;
        match &outcome {
            Ok(message) => tracing::info!("{message}"),
            Err(why) => tracing::warn!("{why}"),
        }
        let left = outcome.is_ok();
        // A node without a registration stays in the leaving state, which keeps it running for a retry.
        let unregistered = self.tie == Tie::Over || self.desk.departure.is_deactivated();
        self.desk.leave(left || unregistered);
        self.desk.departure.finish(outcome);
        if left {
            if start.elapsed() >= LEAVE_WAIT_MAX {
                tokio::time::sleep(LINGER).await;
            }
            self.end().await;
        }
    }

    async fn leave(&self, refund: bool) -> Result<String, String> {
        let (token, departure) = (self.token, &self.desk.departure);
        if let Some(engine) = &self.engine
            && self.tie == Tie::Registered
            && !departure.is_deactivated()
        {
            self.deactivate(engine).await?;
            departure.set_deactivated();
        }
        let message = match self.tie {
            _ if departure.is_deactivated() => format!(
                "node {token} has left: its registration has ended. It registers again if restarted, unless the \
                 owner revokes its adoption (synod contract deactivate {token})"
            ),
            Tie::Waits | Tie::Registered => format!("node {token} is shutting down"),
            Tie::Over => format!(
                "the registration of token {token} had already ended (sold, deactivated or expired). Node {token} \
                 shuts down once the other nodes have removed it from the Raft voters"
            ),
        };
        match refund {
            true => Ok(format!("{message}. {}", self.refund().await?)),
            false => Ok(message),
        }
    }

    async fn deactivate(&self, engine: &Engine) -> Result<(), String> {
        // The other nodes cannot continue without entries that only this node has.
        let committed = tokio::time::timeout(TAIL_WITHIN, all_is_committed(engine)).await;
        if committed.is_err() {
            tracing::warn!(
                "the other nodes do not respond, so this node's latest uncommitted entries may be lost when it leaves"
            );
        }
        let on_signed = |tx| self.record("deactivation", tx);
        let sent = transaction::deactivate(&self.chain, &self.wallet, self.token, &on_signed);
        let Err(why) = sent.await else {
            return Ok(());
        };
        // This transaction or an earlier one may be mined even though no receipt arrived.
        match self.chain.view().await {
            Ok(view) if view.member(self.token).is_none() => Ok(()),
            Ok(_) | Err(_) => Err(format!(
                "cannot deactivate the registration: {why}. If a signed deactivation is mined later, the node stops \
                 and keeps its ether"
            )),
        }
    }

    async fn refund(&self) -> Result<String, String> {
        let (owner, wallet) = (self.owner, self.wallet.address());
        let on_signed = |tx| self.record("refund", tx);
        let paid = transaction::refund(&self.chain, &self.wallet, owner, &on_signed).await;
        let left = self.chain.balance_wei(wallet).await.ok();
        let whom = match self.tie {
            Tie::Waits => format!("{owner}, who owns the token"),
            Tie::Registered | Tie::Over => {
                format!("{owner}, who owned the token when this node registered")
            }
        };
        refunded(paid, &whom, wallet, left)
    }

    fn record(&self, purpose: &'static str, tx: Hash) {
        tracing::info!(%tx, "signed the {purpose}");
        self.desk.departure.record(purpose, tx);
    }

    /// A member's vote in the log may be needed to take it out.
    async fn end(&self) {
        if self.engine.is_some()
            && tokio::time::timeout(self.longest, self.desk.released())
                .await
                .is_err()
        {
            tracing::warn!(
                "the other nodes did not remove this node from the Raft voters within {} s; shutting down anyway",
                self.longest.as_secs()
            );
        }
        self.desk.quit();
    }
}

/// What went to whom, and what stayed where and why. `left`: what the node's wallet holds afterwards; none = nobody could say.
fn refunded(
    paid: Result<Option<(Sent, u128)>, ChainError>,
    whom: &str,
    wallet: Address,
    left: Option<u128>,
) -> Result<String, String> {
    let left = left.map_or("the remainder".to_owned(), |wei| {
        format!("{} ether", in_ether(wei))
    });
    match paid {
        Ok(Some((sent, wei))) => Ok(format!(
            "Refund: {} ether went to {whom} (transaction {}); {left} stayed in the node's wallet {wallet} as the \
             unused part of the fee reserve",
            in_ether(wei),
            sent.tx
        )),
        Ok(None) => Ok(format!(
            "Refund: nothing went to {whom}; {left} stayed in the node's wallet {wallet}, because the transfer fee \
             could exceed it"
        )),
        Err(why) => Err(format!(
            "the refund to {whom} is not confirmed ({why}); {left} stayed in the node's wallet {wallet}. The node is \
             not registered, and keeps running so that `synod leave --refund` can finish the refund without paying \
             twice. `synod leave` stops it without a refund"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::adoption::Asked;
    use crate::sample::{member, view};

    #[test]
    fn the_gas_is_whose_the_token_was_when_this_boot_registered() {
        let (token, owner, buyer) = (Token(1), Address([1; 20]), Address([2; 20]));
        let mut facts = StatusSnapshot::default();
        assert_eq!(tie(&facts, token), None, "nobody was asked for anything");
        facts.asked = Some(Asked {
            token,
            owner,
            wallet: Address::ZERO,
            instance_id: Address::ZERO,
            number: 0,
        });
        assert_eq!(tie(&facts, token), Some((owner, Tie::Waits)));
        (facts.asked, facts.registered_for) = (None, Some(owner));
        assert_eq!(tie(&facts, token), Some((owner, Tie::Registered)));
        // the buyer's own node may run by now, and this one has not heard of it
        let mut other = member(Token(2), 1);
        other.owner = buyer;
        facts.view = Some(view(vec![other]));
        assert_eq!(tie(&facts, token), Some((owner, Tie::Over)));
    }

    #[test]
    fn a_refund_says_what_went_to_whom_and_what_stayed_and_why() {
        const ETHER: u128 = 1_000_000_000_000_000_000;
        let (owner, wallet) = (Address([1; 20]).to_string(), Address([2; 20]));
        let sent = Sent {
            tx: Hash([3; 32]),
            block: 9,
            gas_used: 21_000,
        };
        let told = |paid, left| refunded(paid, &owner, wallet, left);
        let named = |text: &str, parts: &[&str]| {
            let wallet = wallet.to_string();
            for part in parts.iter().copied().chain([owner.as_str(), &wallet]) {
                assert!(text.contains(part), "{part} is missing: {text}");
            }
        };
        let paid = told(Ok(Some((sent, ETHER / 2))), Some(ETHER / 100)).unwrap();
        named(
            &paid,
            &["0.5 ether went to", "0.01 ether stayed", "fee reserve"],
        );
        let poor = told(Ok(None), Some(ETHER / 100)).unwrap();
        named(
            &poor,
            &["nothing went to", "0.01 ether stayed", "could exceed"],
        );
        let silent = ChainError::Unavailable {
            rpc: "http://127.0.0.1:8545".to_owned(),
            method: "eth_sendRawTransaction",
            why: "no answer in time".to_owned(),
        };
        let failed = told(Err(silent), None).unwrap_err();
        named(
            &failed,
            &["not confirmed", "no answer in time", "the remainder stayed"],
        );
    }
}
