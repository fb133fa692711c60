//! From an empty process to a registered member: find the agent, derive the wallet, make a
//! session, bind both in a quote, wait for the owner and for gas, register. Nothing here is skipped on a
//! simulator; what cannot be proven refuses.

mod ground;
mod patience;
mod readiness;
mod surroundings;

use crate::config::{self, Config};
use crate::datadir::{DataDir, DataDirError};
use crate::identity::adoption::Adoption;
use crate::identity::attester::{AttestError, Attester, Subject};
use crate::observe::status::{Phase, SharedStatus, Trouble};
use ground::{away, backoff, may_pass, read, register_backoff};
use rand_core::{OsRng, RngCore};
use readiness::{Ready, ready};
use std::sync::Arc;
use std::time::Duration;
use surroundings::app_compose;
use synod_agent::{Agent, AgentError, DerivedKey};
use synod_attest::KeyChain;
use synod_attest::keychain::{self, KmsRoot};
use synod_attest::report_data::Binding;
use synod_chain::{Budget, Chain, ChainError, Registration, Wallet};
use synod_net::tls::TlsIdentity;
use synod_wire::{
    Address, BlockRef, ChainView, GroupKey, Incarnation, SessionKey, SessionPublic, Term,
};

/// Between two looks at what is missing.
const LOOK_AGAIN: Duration = Duration::from_millis(300);
/// Stands in the signature chain of the group's secret, which nobody is shown; no registration takes it.
const GROUP_PURPOSE: &str = "synod-group-v1";
/// So often the contract has to refuse a registration before that is believed.
const REVERTED_MAX: u32 = 3;
/// Blocks below the newest that a quote is taken over.
const QUOTE_DEPTH: u64 = 2;

pub(crate) use ground::view_from;
pub use ground::{chain_settings, connect};
pub use readiness::place;
pub use surroundings::clock_off;

/// Why a node cannot start.
#[derive(Debug, thiserror::Error)]
pub enum BootError {
    /// See [`DataDirError`].
    #[error(transparent)]
    Disk(#[from] DataDirError),
    /// See [`AgentError`].
    #[error(transparent)]
    Agent(#[from] AgentError),
    /// See [`ChainError`].
    #[error(transparent)]
    Chain(#[from] ChainError),
    /// The agent serves something that a node must not run on.
    #[error(
        "cannot use the guest agent at {socket}: the node needs {expected}, but got {found}; {remedy}"
    )]
    Unfit {
        /// Its socket.
        socket: String,
        /// What a node needs.
        expected: String,
        /// What it got.
        found: String,
        /// What to do.
        remedy: &'static str,
    },
    /// This machine and the chain do not agree on the time.
    #[error(
        "this machine's clock is {found} compared with the chain's latest block. Set the clock (in a CVM, enable \
         secure_time in app-compose.json). If the chain has stalled, use another RPC endpoint"
    )]
    Clock {
        /// By how much.
        found: String,
    },
    /// The NFT is not there.
    #[error(
        "token {token} does not exist on contract {contract}; have it minted, or correct --token"
    )]
    NoToken {
        /// Asked for.
        token: u64,
        /// The contract.
        contract: Address,
    },
    /// See [`AttestError`].
    #[error(transparent)]
    Evidence(AttestError),
    /// The system has no randomness, or TLS keys cannot be made.
    #[error("cannot generate keys: {0}")]
    Keys(String),
}

/// Everything that names this boot of this node.
pub struct Identity {
    /// dstack instance.
    pub instance_id: Address,
    /// dstack app.
    pub app_id: Address,
    /// Pays and registers.
    pub wallet: Arc<Wallet>,
    /// Signs frames, ballots, hellos; new at each boot.
    pub session: Arc<SessionKey>,
    /// New at each boot.
    pub tls: TlsIdentity,
    /// Makes and keeps the evidence of this boot.
    pub attester: Arc<Attester>,
    /// Seals datagrams; every instance of this app has the same.
    pub group: Arc<GroupKey>,
    links: KeyLinks,
}

/// The linked signature chain, ready for the contract.
struct KeyLinks {
    derived_public: [u8; 64],
    app_public: [u8; 64],
    app_signature: [u8; 65],
    kms_signature: [u8; 65],
}

/// Registered.
pub struct Membership {
    /// Of this boot.
    pub incarnation: Incarnation,
    /// The contract right after the registration.
    pub view: ChainView,
    /// The contract's term at the registration.
    pub term: Term,
    /// There had been an election before.
    pub restarted: bool,
    /// The disk knows that there was no log before it.
    pub founder: bool,
    /// The session that this one replaced: its process may still run somewhere.
    pub former: Option<(Incarnation, SessionPublic)>,
}

async fn open_agent(config: &Config, board: &SharedStatus) -> Result<Agent, BootError> {
    let socket = Agent::find(config.dstack_socket.clone(), &|name| {
        std::env::var(name).ok()
    })?;
    board.enter(
        Phase::WaitingForAgent,
        format!("waiting for the guest agent at {}", socket.display()),
    );
    Ok(Agent::wait(&socket, config.agent_wait, |line| tracing::info!("{line}")).await?)
}

/// Agent, wallet and session: who we are, before anybody was told. `tls` is this boot's, and every quote is bound to it.
pub async fn identify(
    config: &Arc<Config>,
    disk: &Arc<DataDir>,
    chain: &Chain,
    board: &SharedStatus,
    tls: TlsIdentity,
) -> Result<Identity, BootError> {
    let agent = open_agent(config, board).await?;
    let socket = agent.socket().display().to_string();
    let unfit = |expected: &str, found: String, remedy| BootError::Unfit {
        socket: socket.clone(),
        expected: expected.to_owned(),
        found,
        remedy,
    };
    let info = patience::ask(config, board, async || Ok(agent.info().await?)).await?;
    let of_agent = info.instance_id.ok_or_else(|| {
        let remedy = "remove no_instance_id from app-compose.json, because it gives all instances the same identity";
        unfit("an instance id of 20 bytes", "an empty one".to_owned(), remedy)
    })?;
    let instance_id = config::instance_id(of_agent, config.node_name.as_ref());
    let app_id = Address(info.app_id);
    let compose = app_compose(&info.tcb_info).ok_or_else(|| {
        let remedy = "set public_tcbinfo in app-compose.json";
        let expected = "the app's compose file in tcb_info";
        unfit(expected, "none".to_owned(), remedy)
    })?;
    let salt = hex::encode(disk.wallet_salt()?);
    let instance = hex::encode(instance_id.0);
    let purpose = format!(
        "synod-v1:{}:{}:{instance}",
        config.chain_id, config.contract
    );
    let path = format!("synod/wallet/{instance}/{salt}");
    let derived = derive(config, board, &agent, &path, &purpose).await?;
    let kms_root = read(config, board, || chain.kms_root()).await?;
    let links = key_links(&derived, &purpose, &info.app_id, kms_root).map_err(|found| {
        let remedy = "use a guest agent whose KMS root matches the contract's, and an app that the contract allows";
        let expected = "a key chain that ends at the contract's KMS root";
        unfit(expected, format!("a different chain ({found})"), remedy)
    })?;
    if let Some((expected, remedy)) = not_allowed(config, chain, board, app_id).await? {
        return Err(unfit(&expected, format!("app {app_id}"), remedy));
    }
    let wallet = Wallet::from_secret(derived.secret.expose())
        .map_err(|why| BootError::Keys(why.to_string()))?;
    wallet.limit(budget(config, disk));
    let group = group_key(config, board, &agent).await?;
    let session = fresh_session()?;
    let subject = Subject {
        binding: binding(config, instance_id, &wallet, &session, &tls),
        compose,
        key_chain: key_chain(purpose, &derived),
        kms_root,
    };
    let attester = Attester::new(agent, subject, Arc::clone(config))?;
    let attestation = patience::ask(config, board, async || attester.fitness().await).await?;
    board.update(|facts| {
        facts.instance_id = Some(instance_id);
        facts.wallet = Some(wallet.address());
        facts.attestation = attestation;
        facts.socket = socket;
    });
    Ok(Identity {
        instance_id,
        app_id,
        wallet: Arc::new(wallet),
        session: Arc::new(session),
        tls,
        attester: Arc::new(attester),
        group: Arc::new(group),
        links,
    })
}

async fn derive(
    config: &Config,
    board: &SharedStatus,
    agent: &Agent,
    path: &str,
    purpose: &str,
) -> Result<DerivedKey, BootError> {
    let ask = async || Ok(agent.key(path, purpose).await?);
    patience::ask(config, board, ask).await
}

/// `GetKey` depends on app and path alone: all instances of this app get the same secret, and nobody else does.
async fn group_key(
    config: &Config,
    board: &SharedStatus,
    agent: &Agent,
) -> Result<GroupKey, BootError> {
    let path = format!("synod/group/{}", config.cluster());
    let derived = derive(config, board, agent, &path, GROUP_PURPOSE).await?;
    Ok(GroupKey::new(config.cluster(), derived.secret.expose()))
}

/// A day's gas, whatever restarts.
fn budget(config: &Config, disk: &Arc<DataDir>) -> Budget {
    let shelf = Arc::clone(disk);
    let keep = move |spent| {
        if let Err(why) = shelf.keep_spent(spent) {
            tracing::warn!(
                "cannot save today's gas spending, so the gas budget will not count it after a restart: \
                {why}"
            );
        }
    };
    Budget {
        wei_a_day: config.gas_budget_wei,
        spent: disk.spent(),
        keep: Box::new(keep),
    }
}

/// What is expected instead, and the remedy, if the contract does not allow this app.
async fn not_allowed(
    config: &Config,
    chain: &Chain,
    board: &SharedStatus,
    app_id: Address,
) -> Result<Option<(String, &'static str)>, BootError> {
    let expected = format!("an app that contract {} allows", config.contract);
    let remedy = "run this node as an allowed app, or ask the contract's owner to run synod contract allow-app APP";
    let allowed = read(config, board, || chain.allowed(app_id)).await?;
    Ok((!allowed).then_some((expected, remedy)))
}

/// What every quote of this boot is bound to.
fn binding(
    config: &Config,
    instance_id: Address,
    wallet: &Wallet,
    session: &SessionKey,
    tls: &TlsIdentity,
) -> Binding {
    Binding {
        chain_id: config.chain_id,
        contract: config.contract.0,
        token: config.token.0,
        instance_id: instance_id.0,
        wallet: wallet.address().0,
        session_public: session.public().0,
        tls_spki: tls.spki_hash().0,
    }
}

fn key_chain(purpose: String, derived: &DerivedKey) -> KeyChain {
    KeyChain {
        purpose,
        derived_public: derived.public_compressed(),
        signatures: derived.signature_chain.clone(),
    }
}

fn key_links(
    derived: &DerivedKey,
    purpose: &str,
    app_id: &[u8; 20],
    root: Address,
) -> Result<KeyLinks, String> {
    let links = &derived.signature_chain;
    let chain = keychain::verify(
        &derived.public_compressed(),
        purpose,
        app_id,
        links,
        &KmsRoot::Address(root.0),
    )
    .map_err(|why| why.to_string())?;
    let link = |n: usize| -> Result<[u8; 65], String> {
        let bytes = links.get(n).ok_or("a link is missing")?;
        bytes
            .as_slice()
            .try_into()
            .map_err(|_| format!("link {n} has {} bytes", bytes.len()))
    };
    Ok(KeyLinks {
        derived_public: derived.public_uncompressed(),
        app_public: SessionPublic(chain.app_public)
            .uncompressed()
            .map_err(|why| why.to_string())?,
        app_signature: link(0)?,
        kms_signature: link(1)?,
    })
}

fn fresh_session() -> Result<SessionKey, BootError> {
    let mut secret = zeroize::Zeroizing::new([0u8; 32]);
    OsRng
        .try_fill_bytes(secret.as_mut())
        .map_err(|why| BootError::Keys(why.to_string()))?;
    SessionKey::from_bytes(&secret).map_err(|why| BootError::Keys(why.to_string()))
}

/// Wait until owner and gas are there, then register with a quote over everything that must belong together.
pub async fn register(
    config: &Config,
    identity: &Identity,
    chain: &Chain,
    disk: &DataDir,
    board: &SharedStatus,
    adoption: &Adoption,
) -> Result<Membership, BootError> {
    let (mut former, mut reverted) = (None, 0);
    let (backoff, register_backoff) = (backoff(), register_backoff());
    loop {
        let looked = ready(config, identity, chain, board, adoption).await;
        if looked.is_ok() {
            board.update(|facts| facts.chain_trouble = None);
        }
        let owner_signature = match looked {
            Ok(Ready::Yes { owner_signature }) => owner_signature,
            Ok(Ready::No(phase, missing)) => {
                board.wait(phase, missing);
                backoff.pause().await;
                continue;
            }
            Err(BootError::Chain(why)) if may_pass(&why) => {
                away(config, board, &why);
                backoff.pause().await;
                continue;
            }
            Err(other) => return Err(other),
        };
        let view = read(config, board, || chain.view()).await?;
        board.enter(Phase::Registering, "registering with a fresh quote");
        if view.elected_block == 0 {
            disk.begin_founding()?;
        }
        let before = view.member(config.token);
        let before = before.filter(|m| m.session != identity.session.public());
        former = before.map(|m| (m.incarnation, m.session)).or(former);
        let sent = register_once(config, identity, chain, board, owner_signature).await;
        let block = sent.as_ref().map_or(0, |block| *block);
        let view = read(config, board, || view_from(chain, block)).await?;
        if let Some(membership) = registered(config, identity, view) {
            return Ok(Membership {
                former,
                founder: disk.is_founding(),
                ..membership
            });
        }
        match sent {
            Err(BootError::Chain(why)) if may_pass(&why) || is_doubtful(&why, &mut reverted) => {
                board.held_up(Phase::Registering, &Trouble::from(&why), |why| {
                    (format!("registration failed: {why}; retrying"), None)
                });
            }
            Err(other) => return Err(other),
            Ok(_) => tracing::warn!(
                "the RPC endpoint returned a receipt for the registration, but the contract does not list it yet; \
                 retrying"
            ),
        }
        register_backoff.pause().await;
    }
}

/// One endpoint's word that the contract refuses us, or that our wallet is empty, is no reason to end: both are looked at again.
fn is_doubtful(why: &ChainError, reverted: &mut u32) -> bool {
    let refused = matches!(why, ChainError::Reverted { .. });
    *reverted += u32::from(refused);
    refused && *reverted < REVERTED_MAX || matches!(why, ChainError::NoGas { .. })
}

/// The contract is asked, not the receipt: a transaction whose answer was lost may be mined all the same, and the
/// contract takes a session key only once.
fn registered(config: &Config, identity: &Identity, view: ChainView) -> Option<Membership> {
    let member = view
        .member(config.token)
        .filter(|m| m.session == identity.session.public())?;
    let incarnation = member.incarnation;
    // it was made for this registration: whoever knows this session's key has it
    if identity.attester.adopt(member.evidence_hash).is_none() {
        tracing::warn!(evidence = %member.evidence_hash, "this process lacks the evidence that the contract lists");
    }
    tracing::info!(
        incarnation = incarnation.0,
        block = view.block.number,
        "registered"
    );
    Some(Membership {
        incarnation,
        term: view.term,
        restarted: view.elected_block != 0,
        founder: false,
        former: None,
        view,
    })
}

/// A quote over the newest block would prove nothing any more when the chain replaces that block.
pub(crate) async fn block_for_quote(chain: &Chain) -> Result<BlockRef, ChainError> {
    let head = chain.head().await?;
    let number = head.number.saturating_sub(QUOTE_DEPTH);
    Ok(chain.block(number).await?.unwrap_or(head))
}

/// Where others find our link, as the contract will say.
fn endpoint(config: &Config, instance: Address) -> String {
    let own = config.gateways.own_endpoint(instance, config.link.port());
    own.map_or_else(|| config.link.to_string(), |own| own.to_string())
}

/// Returns the block of the registration.
async fn register_once(
    config: &Config,
    identity: &Identity,
    chain: &Chain,
    board: &SharedStatus,
    owner_signature: Vec<u8>,
) -> Result<u64, BootError> {
    let block = block_for_quote(chain).await?;
    let lifetime = chain.max_lifetime_s().await?;
    let attester = &identity.attester;
    let held = patience::ask(config, board, async || {
        attester.for_block(block, lifetime).await
    })
    .await?;
    board.update(|facts| facts.attestation = attester.shown(&held.verdict));
    let session_public = identity
        .session
        .public()
        .uncompressed()
        .map_err(|why| BootError::Keys(why.to_string()))?;
    let registration = Registration {
        token: config.token,
        instance_id: identity.instance_id,
        app_id: identity.app_id,
        derived_public: identity.links.derived_public,
        app_public: identity.links.app_public,
        app_signature: identity.links.app_signature,
        kms_signature: identity.links.kms_signature,
        session_public,
        endpoint: endpoint(config, identity.instance_id),
        evidence_hash: held.hash,
        expires_at: held.expires_at,
        owner_signature,
    };
    tracing::debug!(evidence = %held.hash, until = held.expires_at, "registering");
    let registered = chain.register(&identity.wallet, &registration).await?;
    tracing::debug!(tx = %registered.tx, "the registration is mined");
    Ok(registered.block)
}
