//! The simulated environment that `up`, `devnet` and `--join` share: the KMS, the contract, its tokens and their owners.
//!
//! The first development account deploys the contract. It and the following accounts own one token each. The contract
//! knows the simulator's KMS root and checks the full key chain.

pub(crate) mod child;
pub(crate) mod datadir;
pub(crate) mod description;
pub(crate) mod discovery;
pub(crate) mod flags;
pub(crate) mod log;
pub(crate) mod variables;

use anyhow::Context;
use dstack_simulator::{HostVersion, InstanceConfig, WorldSpec};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use synod_chain::anchor::{self, AnchorContract};
use synod_chain::operator::{self, DeployParams};
use synod_chain::{Chain, ChainError, ChainSettings, Pace, Roots, Wallet};
use synod_command::progress::Progress;
use synod_command::runtime::spawn;
use synod_devchain::{DEV_ADDRESSES, DEV_CHAIN_ID, DEV_KEYS};
use synod_wire::{Address, Token};
use tokio::signal::unix::{SignalKind, signal};

/// Development accounts that own a token; the tenth stays for tools.
pub(crate) const OWNERS: u64 = 9;
/// Registrations last at most this long; nodes renew them by themselves.
const LIFETIME_S: u64 = 24 * 3_600;
/// First gas of a node, forwarded by its owner's adoption: 1 ether.
const FIRST_GAS_WEI: u128 = 1_000_000_000_000_000_000;
const RPC_TIMEOUT: Duration = Duration::from_secs(5);

/// Whom the contract believes about keys: a KMS root, and the app whose instances become nodes.
#[derive(Clone, Copy)]
pub(crate) struct Authority {
    pub kms_root: Address,
    pub app_id: Address,
}

/// The KMS and the app that all simulated guests of one seed belong to.
pub(crate) struct Simulated {
    pub authority: Authority,
    pub world: Arc<dstack_simulator::World>,
}

impl Simulated {
    pub(crate) fn new(seed: &[u8; 32], host: HostVersion) -> anyhow::Result<Self> {
        Self::build(WorldSpec::new(*seed), host)
    }

    /// The same app, with a compose file that shows clients the option `strict-signing`.
    pub(crate) fn signing_strictly(seed: &[u8; 32], host: HostVersion) -> anyhow::Result<Self> {
        let services = r"services:\n  synod:\n    environment:\n      SYNOD_CONFIG: |\n        strict-signing = true";
        let mut spec = WorldSpec::new(*seed);
        spec.app_id = Some(Self::new(seed, host)?.world.app_id());
        spec.compose = spec.compose.replace("services: {}", services);
        Self::build(spec, host)
    }

    fn build(spec: WorldSpec, host: HostVersion) -> anyhow::Result<Self> {
        let world = dstack_simulator::World::build_on(host, spec)?;
        let authority = Authority {
            kms_root: Address(world.kms_root_address()),
            app_id: Address(world.app_id()),
        };
        Ok(Self {
            authority,
            world: Arc::new(world.with_separate_processors()),
        })
    }

    /// The options that make a node accept this simulator's evidence. They are never given for another agent.
    pub(crate) fn root(&self) -> String {
        hex::encode(self.world.root_certificate_sha256())
    }

    pub(crate) async fn serve(
        &self,
        instances: Vec<InstanceConfig>,
    ) -> anyhow::Result<dstack_simulator::Running> {
        Ok(dstack_simulator::serve(Arc::clone(&self.world), instances).await?)
    }

    pub(crate) fn shown(&self) -> String {
        let Authority { kms_root, app_id } = self.authority;
        format!(
            "simulator   KMS root {kms_root}, app {app_id} (SIMULATED: keys and quotes prove nothing)\n\
             dstack      {} (simulated)\n\
             quote root  {} (for --insecure-simulator-root)",
            self.world.host_version().agent_version(),
            self.root()
        )
    }
}

/// The development chain of a data directory, on loopback; or the doors to another one.
pub(crate) async fn chain(
    dir: &Path,
    rpc_port: u16,
    other: Option<u16>,
) -> anyhow::Result<synod_devchain::Running> {
    let bind = ([127, 0, 0, 1], rpc_port).into();
    if let Some(port) = other {
        return Ok(synod_devchain::stand_before(([127, 0, 0, 1], port).into(), bind).await?);
    }
    Ok(synod_devchain::serve(synod_devchain::Settings {
        bind,
        journal: Some(dir.join("chain.journal")),
        chain_id: DEV_CHAIN_ID,
    })
    .await?)
}

pub(crate) fn chain_shown(rpc: &str, other: Option<u16>) -> String {
    let kind = match other {
        Some(port) => format!("forwarded to port {port}"),
        None => "embedded revm, no consensus".to_owned(),
    };
    chain_banner(rpc, &kind)
}

pub(crate) fn chain_banner(rpc: &str, kind: &str) -> String {
    format!("chain       {rpc} (development chain, id {DEV_CHAIN_ID}, {kind})")
}

/// The contract, through this endpoint; no other chain than a development chain.
pub(crate) async fn connect(rpc: &str, contract: Address) -> anyhow::Result<Chain> {
    let settings = ChainSettings {
        rpc: rpc.to_owned(),
        roots: Roots::default(),
        agree: None,
        contract,
        chain_id: DEV_CHAIN_ID,
        timeout: RPC_TIMEOUT,
        pace: Pace::default(),
    };
    Ok(Chain::connect(&settings).await?)
}

pub(crate) fn is_chain_away(why: &anyhow::Error) -> bool {
    matches!(
        why.downcast_ref(),
        Some(ChainError::Unavailable { .. } | ChainError::Unmined { .. })
    )
}

pub(crate) struct Deployment {
    pub authority: Authority,
    /// Members that must be there before the first election.
    pub founders: u64,
    /// The option that says so, for errors.
    pub option: &'static str,
    /// Minted beforehand, one for each owner.
    pub tokens: u64,
}

/// Deployed once per data directory, with its tokens.
pub(crate) async fn contract(
    path: &Path,
    rpc: &str,
    wanted: &Deployment,
    progress: &Progress,
) -> anyhow::Result<Chain> {
    let (shown, founders) = (path.display(), wanted.founders);
    if !path.exists() {
        return deploy(path, rpc, wanted, progress).await;
    }
    let text = std::fs::read_to_string(path)?;
    let (contract, kept) = text
        .trim()
        .split_once(' ')
        .with_context(|| format!("{shown} is damaged. Use another --data-dir."))?;
    anyhow::ensure!(
        kept == founders.to_string(),
        "The contract in {shown} was deployed for {kept} nodes, which conflicts with {0} {founders}. Pass {0} {kept}, \
         or use another --data-dir.",
        wanted.option
    );
    let chain = connect(rpc, contract.parse()?).await?;
    let (expected, found) = (wanted.authority.kms_root, chain.kms_root().await?);
    anyhow::ensure!(
        found == expected,
        "The contract in {shown} trusts KMS root {found}, but the guest agent has {expected}. Another command or \
         class code created this data directory. Use another --data-dir."
    );
    Ok(chain)
}

async fn deploy(
    path: &Path,
    rpc: &str,
    wanted: &Deployment,
    progress: &Progress,
) -> anyhow::Result<Chain> {
    progress.say("deploying the contract");
    let deployer = owner(1)?;
    let params = DeployParams {
        owner: deployer.address(),
        kms_root: wanted.authority.kms_root,
        allowed_apps: vec![wanted.authority.app_id],
        founders: wanted.founders,
        max_nodes: 100,
        max_lifetime_s: LIFETIME_S,
    };
    let contract = operator::deploy(rpc, &deployer, &params)
        .await
        .context("cannot deploy the contract")?;
    let chain = connect(rpc, contract).await?;
    for node in 1..=wanted.tokens {
        progress.step(node - 1, wanted.tokens, "tokens minted");
        operator::mint(
            &chain,
            &deployer,
            owner_address(node)?,
            &format!("node{node}"),
        )
        .await?;
    }
    std::fs::write(path, format!("{contract} {}", wanted.founders))?;
    Ok(chain)
}

/// The anchor contract of a data directory. It is deployed on first use, also for a chain of an earlier release.
pub(crate) async fn anchor_contract(dir: &Path, chain: &Chain) -> anyhow::Result<Address> {
    let path = dir.join("anchor-contract");
    if path.exists() {
        let unusable = || format!("{} is unusable. Use another --data-dir", path.display());
        let text = std::fs::read_to_string(&path).with_context(unusable)?;
        let address = text.trim().parse().with_context(unusable)?;
        let contract = AnchorContract::connect(chain, address).await;
        return Ok(contract.with_context(unusable)?.address());
    }
    // Scripts rely on the nonces of the first account and of the one for tools, so the last owner deploys it.
    let address = anchor::deploy(chain, &owner(OWNERS)?)
        .await
        .context("cannot deploy the anchor contract")?;
    let temporary = path.with_extension("new");
    std::fs::write(&temporary, address.to_string())
        .and_then(|()| std::fs::rename(&temporary, &path))
        .with_context(|| format!("cannot write {}", path.display()))?;
    Ok(address)
}

/// The development account that owns node N's token.
fn owner(node: u64) -> anyhow::Result<Wallet> {
    Ok(Wallet::from_secret(account(&DEV_KEYS, node)?)?)
}

pub(crate) fn owner_address(node: u64) -> anyhow::Result<Address> {
    Ok(Address(*account(&DEV_ADDRESSES, node)?))
}

fn account<T>(accounts: &[T], node: u64) -> anyhow::Result<&T> {
    node.checked_sub(1)
        .filter(|index| *index < OWNERS)
        .and_then(|index| accounts.get(usize::try_from(index).ok()?))
        .with_context(|| {
            format!(
                "No development account owns token {node}. Use a node number from 1 to {OWNERS}."
            )
        })
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Adoption {
    Made,
    /// This wallet and instance were adopted already.
    Kept,
}

/// As the token's owner: this wallet and instance, and its first gas.
pub(crate) async fn adopt(
    chain: &Chain,
    node: u64,
    wallet: Address,
    instance: Address,
) -> anyhow::Result<Adoption> {
    if chain.token(Token(node), wallet, instance).await?.adopted {
        return Ok(Adoption::Kept);
    }
    fund(chain, node, wallet, instance).await?;
    Ok(Adoption::Made)
}

/// The adoption again, whatever there is: each one brings gas.
pub(crate) async fn fund(
    chain: &Chain,
    node: u64,
    wallet: Address,
    instance: Address,
) -> anyhow::Result<()> {
    let owner = owner(node)?;
    operator::adopt(chain, &owner, Token(node), wallet, instance, FIRST_GAS_WEI)
        .await
        .with_context(|| format!("cannot adopt wallet {wallet} for node {node}"))?;
    Ok(())
}

/// Completes once, on Ctrl-C or SIGTERM.
pub(crate) fn stop_asked() -> anyhow::Result<tokio::sync::mpsc::Receiver<()>> {
    let mut int = signal(SignalKind::interrupt())?;
    let mut term = signal(SignalKind::terminate())?;
    let (sender, receiver) = tokio::sync::mpsc::channel(1);
    spawn(async move {
        tokio::select! { _ = int.recv() => {}, _ = term.recv() => {} }
        // the receiver is gone only when we stop already
        let _ = sender.send(()).await;
    });
    Ok(receiver)
}
