//! `POST /leave` ends the registration, optionally refunds the remaining gas, and stops the node.
//! `POST /control/quit` only stops it.

use super::prelude::*;
use crate::driver::commands::CommandQueue;
use crate::driver::departure::Turn;
use crate::identity::adoption::Adoption;
use synod_api::errors::{BAD_FAREWELL, NOT_LEFT};
use synod_chain::{Chain, ChainError, Sent, Wallet, in_ether, transaction};
use synod_counter::Replica;
use synod_election::removal_timeout;
use synod_log::runtime;
use synod_wire::{Address, Hash};
use tokio::time::Instant;

/// How long a request to leave waits for the outcome. The API ends every request after 30 s.
const LEAVE_WAIT_MAX: Duration = Duration::from_secs(25);

/// After a slow departure the node stays this long, so that a client between two requests gets the outcome.
const LINGER: Duration = Duration::from_secs(5);

pub(super) async fn leave(
    State(backend): State<Shared>,
    body: Bytes,
) -> Result<Json<Value>, Problem> {
    let refund = read_refund(&body).map_err(|why| {
        Problem::of(&BAD_FAREWELL).detail(format!(
            r#"{why}. Send an empty body, or {{"refund":true}}."#
        ))
    })?;
    match backend.leave(refund).await {
        Ok(message) => Ok(success(&message)),
        Err(why) => Err(Problem::of(&NOT_LEFT).detail(why)),
    }
}

fn read_refund(body: &[u8]) -> Result<bool, String> {
    let body = decode(body)?;
    let fields = Object::parse(&body, &["refund"])?;
    fields.get("refund").map_or(Ok(false), Field::boolean)
}

pub(super) async fn quit(State(backend): State<Shared>) -> Json<Value> {
    backend.quit();
    success("Shutting down...")
}

impl NodeBackend {
    /// Deactivate, pay out, end: in this order, since the first two take gas. A node that is not registered, or not any more, only pays out.
    pub(super) fn start_leaving(&self, refund: bool) -> Pending<String, String> {
        let token = self.config.token;
        let refused = |why: &str| ready(Err(why.to_owned())).boxed();
        let Some((chain, wallet)) = self.chain.get().zip(self.wallet.get()) else {
            return refused(
                "this node has no wallet yet, so it is not registered; stop the process instead",
            );
        };
        let Some((owner, registration)) =
            self.status.update(|snapshot| registration(snapshot, token))
        else {
            return refused("this node is registering; retry in a few seconds");
        };
        let task = LeaveTask {
            chain: chain.clone(),
            wallet: Arc::clone(wallet),
            commands: Arc::clone(&self.commands),
            adoption: Arc::clone(&self.adoption),
            token,
            owner,
            registration,
            log: self.replica().cloned(),
            longest: removal_timeout(self.config.confirmations),
        };
        match self.commands.departure.begin(refund) {
            Turn::Conflict => {
                return refused("this node is already leaving, with another choice of refund");
            }
            Turn::Join => {}
            Turn::Start => {
                self.commands.leave(true);
                // It continues if the client disconnects, or nothing would stop the node.
                runtime::spawn(task.run(refund));
            }
        }
        let commands = Arc::clone(&self.commands);
        async move { commands.departure.outcome(LEAVE_WAIT_MAX).await }.boxed()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Registration {
    /// Nothing yet: it waits for its adoption or for gas.
    Waits,
    Registered,
    /// The token was sold, or the registration ended otherwise: what is left is a vote in the log, until the others have taken it out.
    Over,
}

/// And who gets the rest of its gas: whoever held the token when this boot registered, since a buyer has not paid for it. None: neither is known at this
/// moment.
fn registration(snapshot: &StatusSnapshot, token: Token) -> Option<(Address, Registration)> {
    let Some(owner) = snapshot.registered_for else {
        return snapshot
            .asked
            .map(|asked| (asked.owner, Registration::Waits));
    };
    let view = snapshot.view.as_ref();
    match view.is_none_or(|view| view.member(token).is_some()) {
        true => Some((owner, Registration::Registered)),
        false => Some((owner, Registration::Over)),
    }
}

/// For the others to get what a leader that leaves has written.
const TAIL_WITHIN: Duration = Duration::from_secs(5);
/// Long enough for the driver to pause writes.
const PEN_DOWN: Duration = Duration::from_millis(200);

async fn all_is_committed(log: &Replica) {
    loop {
        tokio::time::sleep(PEN_DOWN).await;
        let view = log.status();
        if view.committed >= view.position.index {
            return;
        }
    }
}

struct LeaveTask {
    chain: Chain,
    wallet: Arc<Wallet>,
    commands: Arc<CommandQueue>,
    adoption: Arc<Adoption>,
    token: Token,
    owner: Address,
    registration: Registration,
    /// None: it is not registered.
    log: Option<Replica>,
    longest: Duration,
}

impl LeaveTask {
    async fn run(self, refund: bool) {
        let start = Instant::now();
        let outcome = self.leave(refund).await;
        match &outcome {
            Ok(message) => tracing::info!("{message}"),
            Err(why) => tracing::warn!("{why}"),
        }
        let left = outcome.is_ok();
        // A node without a registration stays in the leaving state, which keeps it running for a retry.
        let unregistered =
            self.registration == Registration::Over || self.commands.departure.is_deactivated();
        self.commands.leave(left || unregistered);
        self.commands.departure.finish(outcome);
        if left {
            if start.elapsed() >= LEAVE_WAIT_MAX {
                tokio::time::sleep(LINGER).await;
            }
            self.end().await;
        }
    }

    async fn leave(&self, refund: bool) -> Result<String, String> {
        let (token, departure) = (self.token, &self.commands.departure);
        let (absence, wallet) = (&self.adoption.absence, self.wallet.address());
        if let Some(log) = &self.log
            && self.registration == Registration::Registered
            && !departure.is_deactivated()
        {
            self.deactivate(log).await?;
            departure.set_deactivated();
        }
        let stays_out = absence.confirm(&self.chain, token, wallet).await;
        let message = match self.registration {
            _ if departure.is_deactivated() && stays_out => format!(
                "node {token} has left: its registration has ended. It stays out until the owner adopts it again"
            ),
            _ if departure.is_deactivated() => format!(
                "node {token} has left: its registration has ended. It registers again if restarted, unless the \
                 owner revokes its adoption (synod contract deactivate {token})"
            ),
            Registration::Waits | Registration::Registered => {
                format!("node {token} is shutting down")
            }
            Registration::Over => format!(
                "the registration of token {token} had already ended (sold, deactivated or expired). Node {token} \
                 shuts down once the other nodes have removed it from the Raft voters"
            ),
        };
        match refund {
            true => Ok(format!("{message}. {}", self.refund().await?)),
            false => Ok(message),
        }
    }

    async fn deactivate(&self, log: &Replica) -> Result<(), String> {
        // The other nodes cannot continue without entries that only this node has.
        let committed = tokio::time::timeout(TAIL_WITHIN, all_is_committed(log)).await;
        if committed.is_err() {
            tracing::warn!(
                "the other nodes do not respond, so this node's latest uncommitted entries may be lost when it leaves"
            );
        }
        let on_signed = |tx| {
            self.adoption.absence.begin(self.wallet.address());
            self.record("deactivation", tx);
        };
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
        let whom = match self.registration {
            Registration::Waits => format!("{owner}, who owns the token"),
            Registration::Registered | Registration::Over => {
                format!("{owner}, who owned the token when this node registered")
            }
        };
        refunded(paid, &whom, wallet, left)
    }

    fn record(&self, purpose: &'static str, tx: Hash) {
        tracing::info!(%tx, "signed the {purpose}");
        self.commands.departure.record(purpose, tx);
    }

    /// A member's vote in the log may be needed to take it out.
    async fn end(&self) {
        if self.log.is_some()
            && tokio::time::timeout(self.longest, self.commands.released())
                .await
                .is_err()
        {
            tracing::warn!(
                "the other nodes did not remove this node from the Raft voters within {} s; shutting down anyway",
                self.longest.as_secs()
            );
        }
        self.commands.quit();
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
    fn refund_goes_to_the_owner_at_the_time_of_registration() {
        let (token, owner, buyer) = (Token(1), Address([1; 20]), Address([2; 20]));
        let mut snapshot = StatusSnapshot::default();
        assert_eq!(
            registration(&snapshot, token),
            None,
            "nobody was asked for anything"
        );
        snapshot.asked = Some(Asked {
            token,
            owner,
            wallet: Address::ZERO,
            instance_id: Address::ZERO,
            number: 0,
        });
        assert_eq!(
            registration(&snapshot, token),
            Some((owner, Registration::Waits))
        );
        (snapshot.asked, snapshot.registered_for) = (None, Some(owner));
        assert_eq!(
            registration(&snapshot, token),
            Some((owner, Registration::Registered))
        );
        // the buyer's own node may run by now, and this one has not heard of it
        let mut other = member(Token(2), 1);
        other.owner = buyer;
        snapshot.view = Some(view(vec![other]));
        assert_eq!(
            registration(&snapshot, token),
            Some((owner, Registration::Over))
        );
    }

    #[test]
    fn refund_reports_recipient_amount_and_remainder() {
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
