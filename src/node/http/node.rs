//! The parts of a running node that handlers use. They are attached one by one while the node starts.
//!
//! The files in `routes` add the methods for their subjects, and `routes::node_backend` implements `Backend` with them.

use crate::backup::Backups;
use crate::config::{Config, advertised};
use crate::driver::commands::CommandQueue;
use crate::http::backend::Shared;
use crate::http::volumes::Volumes;
use crate::identity::adoption::Adoption;
use crate::identity::attester::Attester;
use crate::identity::session::CurrentSession;
use crate::observe::events::Events;
use crate::observe::metrics::Metrics;
use crate::observe::status::{PeerStatus, SharedStatus, StatusSnapshot};
use crate::peers::admission::Admissions;
use crate::peers::admission::monitor::AllowedHashes;
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use serde_json::value::RawValue;
use std::any::Any;

use std::sync::{Arc, Mutex, OnceLock};
use synod_api::errors::NO_ROUTE;
use synod_api::problem::Problem;
use synod_chain::{Chain as ContractChain, Wallet};
use synod_counter::Replica;
use synod_election::Health;
use synod_etcd::Etcd;
use synod_log::{Fence, ProposeError};
use synod_net::endpoint::Gateways;
use synod_net::links::Links;
use synod_proof::SignedCheckpoint;
use synod_wire::{Member, Token};
use tokio::sync::Semaphore;

pub(super) const RETRY_AFTER_S: u64 = 1;

/// Parts that exist only after the registration.
pub(super) struct Registered {
    pub(super) log: Replica,
    pub(super) links: Links,
    pub(super) gate: Arc<Fence>,
    pub(super) admissions: Arc<Admissions>,
}

/// What limits the requests to the chain that `POST /apps` and `POST /quotas` can cause.
#[derive(Default)]
pub(super) struct OwnerCheck {
    /// The contract's owner, as it was read last.
    pub(super) owner: Option<synod_wire::Address>,
    /// The start of the last check, unless it succeeded.
    pub(super) unconfirmed_at: Option<tokio::time::Instant>,
}

/// The API's view of one node.
pub struct NodeBackend {
    pub(super) config: Arc<Config>,
    pub(super) status: Arc<SharedStatus>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) commands: Arc<CommandQueue>,
    pub(super) adoption: Arc<Adoption>,
    /// Allows one adoption signature at a time to be checked on chain.
    pub(super) adoption_check: Arc<Semaphore>,
    pub(super) owner_check: Mutex<OwnerCheck>,
    pub(super) chain: OnceLock<ContractChain>,
    pub(super) wallet: OnceLock<Arc<Wallet>>,
    pub(super) attester: OnceLock<Arc<Attester>>,
    /// Signs receipts.
    pub(crate) session: CurrentSession,
    pub(super) registered: OnceLock<Registered>,
    /// Set if the policy follows the contract.
    pub(crate) allowed_hashes: OnceLock<Arc<AllowedHashes>>,
    pub(crate) backups: OnceLock<Arc<Backups>>,
    pub(crate) volumes: Volumes,
    pub(crate) app_policy: OnceLock<Option<synod_net::certificate::AppPolicy>>,
    pub(super) app_epochs: super::app_epochs::AppEpochs,
    pub(super) events: Arc<Events>,
    pub(super) etcd: OnceLock<Etcd>,
    /// The cluster's CA in PEM format.
    pub(super) ca: Mutex<Option<String>>,
    /// The checkpoint in the last signed answer, and its JSON.
    pub(super) checkpoint_json: Mutex<Option<(Arc<SignedCheckpoint>, Arc<RawValue>)>>,
}

/// Each part is attached once per boot. A second call has no effect.
impl NodeBackend {
    /// A node that has not registered yet. It can already report its phase and what it waits for.
    pub fn new(
        config: Arc<Config>,
        status: Arc<SharedStatus>,
        metrics: Arc<Metrics>,
        commands: Arc<CommandQueue>,
        adoption: Arc<Adoption>,
    ) -> Self {
        Self {
            config,
            status,
            metrics,
            commands,
            adoption,
            adoption_check: Arc::new(Semaphore::new(1)),
            owner_check: Mutex::default(),
            chain: OnceLock::new(),
            wallet: OnceLock::new(),
            attester: OnceLock::new(),
            session: CurrentSession::default(),
            registered: OnceLock::new(),
            allowed_hashes: OnceLock::new(),
            backups: OnceLock::new(),
            volumes: Volumes::default(),
            app_policy: OnceLock::new(),
            app_epochs: Default::default(),
            events: Arc::default(),
            etcd: OnceLock::new(),
            ca: Mutex::default(),
            checkpoint_json: Mutex::default(),
        }
    }

    /// Attaches the chain client.
    pub fn follow(&self, chain: &ContractChain) {
        let _ = self.chain.set(chain.clone());
    }

    /// Attaches the wallet.
    pub fn identify(&self, wallet: &Arc<Wallet>) {
        let _ = self.wallet.set(Arc::clone(wallet));
    }

    pub(super) fn replica(&self) -> Option<&Replica> {
        Some(&self.registered.get()?.log)
    }

    /// Reads the applied state. Before the registration there is none, and the result is the default.
    pub(super) fn with_state<T: Default>(
        &self,
        read: impl FnOnce(&synod_counter::CounterState) -> T,
    ) -> T {
        self.replica()
            .map(|log| log.read_local(read))
            .unwrap_or_default()
    }

    pub(crate) fn show_ca(&self, pem: &str) {
        *self
            .ca
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner) = Some(pem.to_owned());
    }

    /// Attaches the source of evidence.
    pub fn attest(&self, attester: Arc<Attester>) {
        attester.count_in(Arc::clone(&self.metrics));
        let _ = self.attester.set(attester);
    }

    /// Attaches the replicated log and the peer links, after the registration.
    pub fn connect(
        &self,
        log: impl Into<Replica>,
        links: Links,
        gate: Arc<Fence>,
        admissions: Arc<Admissions>,
    ) {
        self.metrics.follow_links(links.clone());
        let _ = self.registered.set(Registered {
            log: log.into(),
            links,
            gate,
            admissions,
        });
    }
}

/// An extractor that gives a handler the node's parts. It responds with 404 if the server has another `Backend`.
pub(super) struct Node(pub Arc<NodeBackend>);

impl FromRequestParts<Shared> for Node {
    type Rejection = Problem;

    async fn from_request_parts(_: &mut Parts, backend: &Shared) -> Result<Self, Problem> {
        Self::of(backend)
    }
}

impl Node {
    pub(super) fn of(backend: &Shared) -> Result<Self, Problem> {
        let any: Arc<dyn Any + Send + Sync> = backend.clone();
        let missing = |_| Problem::of(&NO_ROUTE).detail("This route needs the built-in backend.");
        any.downcast().map(Self).map_err(missing)
    }
}

pub(super) fn instance_id(snapshot: &StatusSnapshot) -> String {
    let id = snapshot.instance_id.map(|id| hex::encode(id.0));
    id.unwrap_or_default()
}

/// The leader that the API reports. A failed leader is not reported, because an election follows.
pub(super) fn leader(snapshot: &StatusSnapshot) -> Option<Token> {
    // This node is not among its own peers.
    let has_failed = |peer: &PeerStatus| peer.health == Health::Failed;
    snapshot
        .leader
        .filter(|leader| !snapshot.peers.get(leader).is_some_and(has_failed))
}

/// The peer that clients are redirected to.
pub(super) fn heard_leader(snapshot: &StatusSnapshot) -> Option<&Member> {
    let leader = leader(snapshot)?;
    let member = snapshot.view.as_ref()?.member(leader)?;
    snapshot.peers.contains_key(&leader).then_some(member)
}

/// Where clients reach a peer's API. None before its first heartbeat, or if that has no usable address.
pub(super) fn peer_url(
    snapshot: &StatusSnapshot,
    token: Token,
    gateways: &Gateways,
) -> Option<String> {
    let beat = snapshot.peers.get(&token)?.beat.as_ref()?;
    let member = snapshot.view.as_ref().and_then(|view| view.member(token));
    let endpoint = member.map_or("", |member| &member.endpoint);
    advertised::of_peer(&beat.http, endpoint, gateways)
}

/// Says why a linearizable read failed.
pub(super) fn read_failure(why: ProposeError) -> String {
    match why {
        ProposeError::Unavailable { why } | ProposeError::Unknown { why } => why,
        ProposeError::NotLeader { .. } => "the leader changed during the read".to_owned(),
    }
}
