//! Start-up, from an empty process to a registered member: [`connect`] to the chain, [`identify`] this node through
//! the guest agent, and [`register`] it in the contract. No step is skipped on a simulator.

mod agent;
mod chain;
mod clock_skew;
mod error;
mod key_chain;
mod prerequisites;
mod registration;
pub(crate) mod restarts;

pub(crate) use chain::{block_for_quote, connect_anchors, view_from};
pub use chain::{chain_settings, connect};
pub use clock_skew::clock_off;
pub use error::BootError;
pub use prerequisites::place;
pub(crate) use prerequisites::until_funded;
pub(crate) use registration::register_again;
pub use registration::{Membership, register};

use crate::config::{self, Config};
use crate::datadir::DataDir;
use crate::identity::attester::{Attester, Subject};
use crate::observe::status::SharedStatus;
use key_chain::KeyLinks;
use rand_core::{OsRng, RngCore};
use std::sync::Arc;
use std::time::Duration;
use synod_agent::Agent;
use synod_attest::KeyChain;
use synod_attest::report_data::Binding;
use synod_chain::{Budget, Chain, Wallet};
use synod_net::tls::TlsIdentity;
use synod_wire::{Address, GroupKey, SessionKey};

const RETRY_MIN: Duration = Duration::from_millis(300);
/// The purpose in the group key's signature chain. No registration accepts it.
const GROUP_PURPOSE: &str = "synod-group-v1";

/// What every step needs. A step that waits says so in the status.
#[derive(Clone, Copy)]
struct Context<'a> {
    config: &'a Config,
    status: &'a SharedStatus,
}

/// The keys and identifiers of this process.
pub struct Identity {
    /// The dstack instance id.
    pub instance_id: Address,
    /// The dstack app id.
    pub app_id: Address,
    /// Sends transactions.
    pub wallet: Arc<Wallet>,
    /// Signs frames, ballots and handshakes. New at each start, and replaced if the registration expires.
    pub session: Arc<SessionKey>,
    /// The TLS key. New at each start.
    pub tls: TlsIdentity,
    /// Produces and stores this node's evidence.
    pub attester: Arc<Attester>,
    /// Encrypts datagrams. All instances of the app share it.
    pub group: Arc<GroupKey>,
    links: KeyLinks,
}

impl Identity {
    /// The KMS root under which the wallet was derived.
    pub(crate) fn kms_root(&self) -> Address {
        self.links.root
    }
}

/// Derives the wallet, generates the session key and checks a trial quote. Every quote is bound to `tls`.
pub async fn identify(
    config: &Arc<Config>,
    disk: &Arc<DataDir>,
    chain: &Chain,
    status: &SharedStatus,
    tls: TlsIdentity,
) -> Result<Identity, BootError> {
    let context = Context { config, status };
    let agent = context.open_agent().await?;
    let info = context.retry(async || Ok(agent.info().await?)).await?;
    let of_agent = info.instance_id.ok_or_else(|| {
        let remedy = "remove no_instance_id from app-compose.json, because it gives all instances the same identity";
        unfit(&agent, "an instance id of 20 bytes", "an empty one", remedy)
    })?;
    let instance_id = config::instance_id(of_agent, config.node_name.as_ref());
    let app_id = Address(info.app_id);
    let compose = app_compose(&info.tcb_info).ok_or_else(|| {
        let remedy = "set public_tcbinfo in app-compose.json";
        unfit(&agent, "the app's compose file in tcb_info", "none", remedy)
    })?;
    let (salt, instance) = (hex::encode(disk.wallet_salt()?), hex::encode(instance_id.0));
    let (chain_id, contract) = (config.chain_id, config.contract);
    let purpose = format!("synod-v1:{chain_id}:{contract}:{instance}");
    let path = format!("synod/wallet/{instance}/{salt}");
    let derived = context.derive_key(&agent, &path, &purpose).await?;
    let links = context
        .link_to_root(chain, &agent, &derived, &purpose, app_id, instance_id)
        .await?;
    if !context.read_chain(|| chain.allowed(app_id)).await? {
        let expected = format!("an app that contract {contract} allows");
        let remedy = "run this node as an allowed app, or ask the contract's owner to run synod contract allow-app APP";
        return Err(unfit(&agent, &expected, &format!("app {app_id}"), remedy));
    }
    let wallet = Wallet::from_secret(derived.secret.expose()).map_err(BootError::keys)?;
    wallet.limit(budget(config, disk));
    // A key depends only on the app and the path, so all instances of this app get the same one.
    let path = format!("synod/group/{}", config.cluster());
    let group = context.derive_key(&agent, &path, GROUP_PURPOSE).await?;
    let session = fresh_session()?;
    let subject = Subject {
        binding: binding(config, instance_id, &wallet, &session, &tls),
        compose,
        key_chain: KeyChain {
            purpose,
            derived_public: derived.public_compressed(),
            signatures: derived.signature_chain.clone(),
        },
        kms_root: links.root,
    };
    let attester = Attester::new(agent, subject, Arc::clone(config))?;
    let attester = attester.saving_collateral_in(&disk.collateral_dir());
    let attestation = context.retry(async || attester.fitness().await).await?;
    status.update(|status| {
        status.instance_id = Some(instance_id);
        status.wallet = Some(wallet.address());
        status.attestation = attestation;
        status.socket = attester.agent_socket().display().to_string();
    });
    Ok(Identity {
        instance_id,
        app_id,
        wallet: Arc::new(wallet),
        session: Arc::new(session),
        tls,
        attester: Arc::new(attester),
        group: Arc::new(GroupKey::new(config.cluster(), group.secret.expose())),
        links,
    })
}

fn unfit(agent: &Agent, expected: &str, found: &str, remedy: &'static str) -> BootError {
    BootError::Unfit {
        socket: agent.socket().display().to_string(),
        expected: expected.to_owned(),
        found: found.to_owned(),
        remedy,
    }
}

fn app_compose(tcb_info: &str) -> Option<String> {
    let json: serde_json::Value = serde_json::from_str(tcb_info).ok()?;
    json.get("app_compose")?.as_str().map(str::to_owned)
}

/// The daily gas budget. Spending is saved, so a restart does not reset it.
fn budget(config: &Config, disk: &Arc<DataDir>) -> Budget {
    let saved_in = Arc::clone(disk);
    let keep = move |spent| {
        if let Err(why) = saved_in.keep_spent(spent) {
            tracing::warn!(
                "cannot save the gas spending, so the gas budget will not count it after a restart: \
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

pub(crate) fn fresh_session() -> Result<SessionKey, BootError> {
    let mut secret = zeroize::Zeroizing::new([0u8; 32]);
    OsRng
        .try_fill_bytes(secret.as_mut())
        .map_err(BootError::keys)?;
    SessionKey::from_bytes(&secret).map_err(BootError::keys)
}
