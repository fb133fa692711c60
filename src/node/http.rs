//! The HTTP API of a node: the prototype's routes and fields, fields added. On loopback it is open, elsewhere it wants a token
//! (`access`); a browser page of somebody else gets nothing (`guard`). Every error is an RFC 9457
//! body that keeps the prototype's `error` field. The control socket serves the same routes (`control`).

pub(crate) mod access;
mod adoption;
mod attestation;
pub mod backend;
mod balances;
mod bare;
mod clock;
pub mod control;
mod counter;
mod election;
mod errors;
mod events;
mod evidence;
mod fresh;
mod gone;
mod guard;
mod health;
mod idempotency;
mod increment;
mod leave;
mod log;
mod members;
mod metrics;
mod object;
mod openapi;
mod page;
mod paging;
mod query;
mod rates;
mod ready;
mod recovery;
pub(crate) mod server;
mod signed;
mod status;
mod tag;
mod traced;
mod trades;
mod views;
mod wish;

#[doc(hidden)]
pub use crate::compat::http::*;
pub use crate::observe::events::Reader;
pub use access::{Access, Callers};
pub use adoption::AdoptionRefused;
pub use fresh::Wanted;
pub use increment::{Increment, IncrementRefused, LeaderHint};
pub use server::serve;
pub use trades::TradeRefused;

use crate::identity::attester::ChallengeRefused;
use crate::observe::events::Events;
use access::Keeper;
use axum::http::{Method, Uri};
use axum::middleware::{from_fn, from_fn_with_state};
use axum::routing::{any, get, post};
use axum::{Extension, Router};
use bare::Bare;
use futures_util::future::BoxFuture;
use problem::Problem;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use synod_api::errors::{NO_ROUTE, NOT_NOW, WRONG_METHOD};
use synod_ledger::Word;
use synod_wire::{Address, Incarnation, Token, TradeId};
use tokio::sync::broadcast;

/// Whose node this is, and which boot of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Boot {
    /// The NFT.
    pub token: Token,
    /// 0 before it has registered.
    pub incarnation: Incarnation,
    /// Who holds the token, as the contract was read last.
    pub owner: Option<Address>,
}

/// What the API shows and the prompt asks for; what returns no future answers from what this node has at hand.
pub trait Backend: Send + Sync + 'static {
    /// The whole state, as far as this reader may know it.
    fn status(&self, reader: Reader) -> types::Status;
    /// Who rejects this node's evidence, and its platform's TCB state.
    fn admission(&self) -> types::AdmissionStatus {
        types::AdmissionStatus::default()
    }
    /// Who is a member.
    fn members(&self) -> types::Members;
    /// What this node's work needs, part by part, in the order of a start.
    fn readiness(&self, reader: Reader) -> Vec<types::Part>;
    /// What a member's evidence is worth here, with every comparison; none = nobody who is a member.
    fn verdict(&self, token: Token) -> Option<types::MemberVerdict>;
    /// May counter and log be shown? A restarted node is muted: its disk may be an older one.
    fn readable(&self) -> Result<(), String>;
    /// The counter, as applied here.
    fn counter(&self) -> types::Counter;
    /// Applied increments from position `from` on (0, or the `next` of the page before), `limit` at most.
    fn log(&self, from: u64, limit: u32) -> types::LogPage;
    /// Ends when a read may be answered as it is wanted, or says why not.
    fn refresh(&self, wanted: Wanted) -> BoxFuture<'static, Result<(), String>>;
    /// Add; the future ends when the entry is applied, or is refused. True: it had been added before, under the same key.
    fn increment(
        &self,
        wish: Increment,
    ) -> BoxFuture<'static, Result<(types::Incremented, bool), IncrementRefused>>;
    /// Everybody's credits, as applied here.
    fn balances(&self) -> types::Balances;
    /// Decided trades from position `from` on (as in [`Backend::log`]); undecided ones are in every page.
    fn trades(&self, from: u64, limit: u32) -> types::TradesPage;
    /// Causal messages delivered here.
    fn clock(&self) -> types::ClockView;
    /// Offer a trade. With `wait` the future ends when the log has decided or after [`TRADE_WAIT_MAX`], without it
    /// when the offer is on its way. True: a wish of this name was offered before, and this is what became of it.
    fn trade(
        &self,
        wish: types::TradeWish,
    ) -> BoxFuture<'static, Result<(types::TradeEnd, bool), TradeRefused>>;
    /// The owner's word about an undecided trade; what became of it, in words.
    fn say_of_trade(&self, id: TradeId, word: Word) -> BoxFuture<'static, Result<String, String>>;
    /// What shows others that somebody was wrong: alarms from the entry `from` on, `limit` at most.
    fn proofs(&self, from: u64, limit: u32) -> types::Proofs;
    /// The prototype's `/peers`.
    fn peers(&self) -> types::Peers;
    /// The prototype's `/info`.
    fn info(&self) -> types::Info;
    /// The prototype's `/wallet-info`.
    fn wallet_info(&self) -> types::WalletInfo;
    /// What happens here.
    fn events(&self) -> Arc<Events>;
    /// Prometheus text.
    fn metrics(&self) -> String;
    /// An evidence document over a quote for this nonce, as JSON. `from` = none: somebody who may open the control socket.
    fn attestation(
        &self,
        from: Option<IpAddr>,
        nonce: [u8; 32],
    ) -> BoxFuture<'static, Result<Vec<u8>, ChallengeRefused>>;
    /// The registered evidence document; none before the registration.
    fn evidence(&self) -> Option<types::EvidenceDocument>;
    /// Who may sign for this node.
    fn boot(&self) -> Boot;
    /// The owner's signature under the adoption that this node waits for; what it did, in words.
    fn adopt(&self, signature: Vec<u8>) -> BoxFuture<'static, Result<String, AdoptionRefused>>;
    /// End the registration, then end the process; with `refund` the rest of the gas goes to the token's owner.
    fn leave(&self, refund: bool) -> BoxFuture<'static, Result<String, String>>;
    /// An election now; what became of it, in words.
    fn call_election(&self) -> BoxFuture<'static, Result<String, String>>;
    /// The owner accepts what a cold start lacks; what that is, in words.
    fn recover(&self) -> BoxFuture<'static, Result<String, String>>;

    /// Control socket only: the prototype's event lines, each without its newline: the last ones so far, and those from
    /// now on.
    fn lines(&self) -> (Vec<String>, broadcast::Receiver<String>);
    /// Control socket only: leave the cluster and end the process.
    fn quit(&self);
}

/// A trade that is undecided by then is answered as it is. Shorter than the guard's limit for any answer.
pub const TRADE_WAIT_MAX: Duration = Duration::from_secs(25);

type Shared = Arc<dyn Backend>;

/// The API on one screen.
fn routes() -> Router<Shared> {
    Router::new()
        .route("/", get(page::show))
        .route("/status", get(status::show))
        .route("/counter", get(counter::show))
        .route("/increment", post(increment::add))
        .route("/members", get(members::show))
        .route("/members/{token}/verdict", get(members::verdict))
        .route("/log", get(log::show))
        .route("/balances", get(balances::show))
        .route("/trades", get(trades::list).post(trades::offer))
        .route("/trades/{id}/{word}", post(trades::say))
        .route("/clock", get(clock::show))
        .route("/proofs", get(views::proofs))
        .route("/peers", get(views::peers))
        .route("/info", get(views::info))
        .route("/wallet-info", get(views::wallet_info))
        .route("/health", get(health::show))
        .route("/livez", get(ready::live))
        .route("/readyz", get(ready::ready))
        .route("/metrics", get(metrics::show))
        .route("/events", get(events::show))
        .route("/attestation", get(attestation::show))
        .route("/evidence", get(evidence::show))
        .route("/adoption", post(adoption::take))
        .route("/leave", post(leave::leave))
        .route("/election", post(election::call))
        .route("/recovery", post(recovery::accept))
        .route("/errors", get(errors::list))
        .route("/errors/{code}", get(errors::one))
        .route("/openapi.json", get(openapi::show))
        .route_layer(from_fn(query::check))
        .route("/mint-nft", any(gone::mint))
        .route("/register", any(gone::register))
        .route("/register-instance", any(gone::register))
        .route("/register-peer", any(gone::register_peer))
}

/// For TCP: behind the guard, and what passes the routes by behind the same one.
fn guarded(backend: Shared, access: Access) -> (Router, Bare) {
    let keeper = Arc::new(Keeper::new(access, Arc::clone(&backend)));
    let bare = Bare::new(Arc::clone(&keeper), Arc::clone(&backend));
    let check = from_fn_with_state(keeper, guard::check);
    let router = closed(routes().with_state(backend), ROUTES).layer(check);
    (router, bare)
}

/// For whoever may open the control socket: no name and no origin is asked for, and there is `more`.
pub(crate) fn trusted(backend: Shared, more: Router, more_routes: &str) -> Router {
    let more = more.route_layer(from_fn(query::check));
    let all = routes().with_state(backend).merge(more);
    closed(
        all,
        &format!("{ROUTES}; on the control socket also {more_routes}"),
    )
    .layer(from_fn(guard::bounded))
    .layer(Extension(Reader::Own))
}

const ROUTES: &str = "GET / /status /counter /members /members/<token>/verdict /log /balances /trades /clock /proofs /peers /info \
                      /wallet-info /health /livez /readyz /metrics /events /attestation /evidence /errors /errors/<code> /openapi.json \
                      and POST /increment /trades /trades/<id>/accept|reject|cancel /adoption /election /recovery /leave";

/// What is no route is a problem, too.
fn closed(router: Router, routes: &str) -> Router {
    let (one, two) = (Arc::<str>::from(routes), Arc::<str>::from(routes));
    router
        .fallback(move |uri: Uri| async move { unknown(&uri, &one) })
        .method_not_allowed_fallback(move |method: Method, uri: Uri| async move {
            wrong_method(&method, &uri, &two)
        })
}

/// 503 until this node may answer reads.
fn readable(backend: &Shared) -> Result<(), Problem> {
    let refused = |why: String| Problem::of(&NOT_NOW).detail(why).retry_after(1);
    backend.readable().map_err(refused)
}

fn unknown(uri: &Uri, routes: &str) -> Problem {
    Problem::of(&NO_ROUTE).detail(format!(
        "{:?} is not a route. Available routes: {routes}",
        path(uri)
    ))
}

fn wrong_method(method: &Method, uri: &Uri, routes: &str) -> Problem {
    let method: String = method.as_str().chars().take(20).collect();
    Problem::of(&WRONG_METHOD).detail(format!(
        "{} does not support {method}. Available routes: {routes}",
        path(uri)
    ))
}

fn path(uri: &Uri) -> String {
    uri.path().chars().take(80).collect()
}

#[cfg(test)]
mod tests;
