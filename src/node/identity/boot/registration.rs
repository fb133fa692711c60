//! Registers this process in the contract with a fresh quote, and retries until the contract lists it.

use super::chain::{backoff, block_for_quote, is_transient, view_from};
use super::prerequisites::{self, Ready};
use super::restarts::Restarts;
use super::{Context, Identity, RETRY_MIN, error::BootError};
use crate::config::Config;
use crate::datadir::DataDir;
use crate::identity::adoption::Adoption;
use crate::identity::attester::Held;
use crate::observe::status::{Missing, Phase, SharedStatus, Trouble};
use std::time::Duration;
use synod_chain::{Chain, ChainError, Registration};
use synod_replica::Backoff;
use synod_wire::{ChainView, Incarnation, SessionPublic, Term};

/// Reverts after which the node gives up.
const REVERTED_MAX: u32 = 3;
/// The longest pause after a failed registration, which takes a quote and about 30 requests.
const PAUSE_MAX: Duration = Duration::from_secs(240);

/// The result of a registration.
pub struct Membership {
    /// The number that the contract gave this process.
    pub incarnation: Incarnation,
    /// The contract right after the registration.
    pub view: ChainView,
    /// The contract's term at the registration.
    pub term: Term,
    /// Whether there had been an election before.
    pub restarted: bool,
    /// Whether this data directory registered before the first election and has no log yet.
    pub founder: bool,
    /// The session that this one replaced: its process may still run somewhere.
    pub former: Option<(Incarnation, SessionPublic)>,
}

/// Waits for adoption and gas, and after repeated crashes for a pause. Then it registers.
pub async fn register(
    config: &Config,
    identity: &Identity,
    chain: &Chain,
    disk: &DataDir,
    status: &SharedStatus,
    adoption: &Adoption,
) -> Result<Membership, BootError> {
    let context = Context { config, status };
    let (mut former, mut reverted) = (None, 0);
    let (backoff, register_backoff) = (backoff(), Backoff::new(RETRY_MIN, PAUSE_MAX));
    let restarts = Restarts::open(disk);
    loop {
        let looked = prerequisites::check(context, identity, chain, adoption).await;
        if looked.is_ok() {
            status.update(|status| status.chain_trouble = None);
        }
        let owner_signature = match looked {
            Ok(Ready::Yes { owner_signature }) => owner_signature,
            Ok(Ready::No(phase, missing)) => {
                status.wait(phase, missing);
                backoff.pause().await;
                continue;
            }
            Err(BootError::Chain(why)) if is_transient(&why) => {
                context.show_chain_error(&why);
                backoff.pause().await;
                continue;
            }
            Err(other) => return Err(other),
        };
        let pause = || restarts.pause(chain, identity.wallet.address());
        if let Some((left, missing)) = context.read_chain(pause).await? {
            status.wait(Phase::WaitingForGas, missing);
            // New funds or lower fees shorten the pause.
            let _ = tokio::time::timeout(left, backoff.pause()).await;
            continue;
        }
        let view = context.read_chain(|| chain.view()).await?;
        status.enter(Phase::Registering, "registering with a fresh quote");
        if view.elected_block == 0 {
            disk.begin_founding()?;
        }
        let before = view.member(config.token);
        let before = before.filter(|m| m.session != identity.session.public());
        former = before.map(|m| (m.incarnation, m.session)).or(former);
        restarts.record(disk);
        let sent = register_once(context, identity, chain, owner_signature).await;
        let block = sent.as_ref().map_or(0, |block| *block);
        let view = context.read_chain(|| view_from(chain, block)).await?;
        if let Some(incarnation) = registered(config, identity, &view) {
            adoption.absence.end(disk);
            return Ok(Membership {
                incarnation,
                term: view.term,
                restarted: view.elected_block != 0,
                founder: disk.is_founding(),
                former,
                view,
            });
        }
        match sent {
            Err(BootError::Chain(why))
                if is_transient(&why) || is_doubtful(&why, &mut reverted) =>
            {
                wait_after(context, identity, chain, why, &register_backoff).await;
                continue;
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

/// Shows why the registration failed, and waits until another attempt is due.
async fn wait_after(
    Context { config, status }: Context<'_>,
    identity: &Identity,
    chain: &Chain,
    why: ChainError,
    backoff: &Backoff,
) {
    match prerequisites::shortage(config, identity, chain, &why).await {
        Some(missing) => status.wait(Phase::WaitingForGas, missing),
        None => status.held_up(Phase::Registering, &Trouble::from(&why), |why| {
            (format!("registration failed: {why}; retrying"), None)
        }),
    }
    let why = BootError::Chain(why);
    tokio::select! {
        () = backoff.pause() => {}
        () = prerequisites::until_funded(config, identity, chain, &why) => {}
    }
}

/// Tries once to register a running node under `session`, and leaves its phase alone. Returns what the owner must
/// provide first, if anything.
pub(crate) async fn register_again(
    config: &Config,
    identity: &Identity,
    chain: &Chain,
    status: &SharedStatus,
    adoption: &Adoption,
    session: SessionPublic,
) -> Result<Option<Missing>, BootError> {
    let context = Context { config, status };
    let owner_signature = match prerequisites::check(context, identity, chain, adoption).await? {
        Ready::Yes { owner_signature } => owner_signature,
        Ready::No(_, missing) => return Ok(Some(missing)),
    };
    let (block, lifetime) = (block_for_quote(chain).await?, chain.max_lifetime_s().await?);
    let held = identity
        .attester
        .for_session(session, block, lifetime)
        .await?;
    submit(context, identity, chain, &held, owner_signature).await?;
    Ok(None)
}

/// One endpoint may be wrong about a revert or an empty wallet, so neither is fatal at once.
fn is_doubtful(why: &ChainError, reverted: &mut u32) -> bool {
    let refused = matches!(why, ChainError::Reverted { .. });
    *reverted += u32::from(refused);
    refused && *reverted < REVERTED_MAX || matches!(why, ChainError::NoGas { .. })
}

/// Asks the contract and not the receipt. A transaction may be mined although its receipt was lost, and the contract
/// accepts a session key only once.
fn registered(config: &Config, identity: &Identity, view: &ChainView) -> Option<Incarnation> {
    let member = view.member(config.token);
    let member = member.filter(|m| m.session == identity.session.public())?;
    let (incarnation, block) = (member.incarnation, view.block.number);
    if identity.attester.adopt(member.evidence_hash).is_none() {
        tracing::warn!(evidence = %member.evidence_hash, "this process lacks the evidence that the contract lists");
    }
    tracing::info!(incarnation = incarnation.0, block, "registered");
    Some(incarnation)
}

/// Returns the block of the registration.
async fn register_once(
    context: Context<'_>,
    identity: &Identity,
    chain: &Chain,
    owner_signature: Vec<u8>,
) -> Result<u64, BootError> {
    let (block, lifetime) = tokio::try_join!(block_for_quote(chain), chain.max_lifetime_s())?;
    let attester = &identity.attester;
    let evidence = async || attester.for_block(block, lifetime).await;
    let held = context.retry(evidence).await?;
    submit(context, identity, chain, &held, owner_signature).await
}

async fn submit(
    Context { config, status }: Context<'_>,
    identity: &Identity,
    chain: &Chain,
    held: &Held,
    owner_signature: Vec<u8>,
) -> Result<u64, BootError> {
    status.update(|status| status.attestation = identity.attester.shown(&held.verdict));
    let session_public =
        SessionPublic(held.document.statement.binding.session_public).uncompressed();
    let (gateways, link) = (&config.gateways, config.link);
    let at_gateway = gateways.own_endpoint(identity.instance_id, link.port());
    let registration = Registration {
        token: config.token,
        instance_id: identity.instance_id,
        app_id: identity.app_id,
        derived_public: identity.links.derived_public,
        app_public: identity.links.app_public,
        app_signature: identity.links.app_signature,
        kms_signature: identity.links.kms_signature,
        session_public: session_public.map_err(BootError::keys)?,
        endpoint: at_gateway.map_or_else(|| link.to_string(), |own| own.to_string()),
        evidence_hash: held.hash,
        expires_at: held.expires_at,
        owner_signature,
    };
    tracing::debug!(evidence = %held.hash, until = held.expires_at, "registering");
    let registered = chain.register(&identity.wallet, &registration).await?;
    tracing::debug!(tx = %registered.tx, "the registration is mined");
    Ok(registered.block)
}
