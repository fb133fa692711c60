//! `synod deploy`: creates or changes a whole cluster from one file. It touches the deployment's folder, the providers'
//! programs, the chain, the nodes and the bucket.
//!
//! Each run reads what exists (`cluster`), works out the missing steps (`plan`), checks that they can work
//! (`preflight`), shows their cost (`summary`) and takes them (`apply`). `payer` keeps a transaction from being paid
//! twice, and `provider` a CVM from being ordered twice. `apps` then does the same for each application.
//!
//! This crate is internal to Synod and has no stable API.

#![doc(hidden)]

mod absent;
mod address;
mod apply;
mod apps;
pub mod backups;
mod boot_log;
mod bucket_test;
mod by_hand;
mod changes;
mod clients;
mod cluster;
mod defaults;
mod endpoints;
mod evaluation;
mod file;
mod following;
mod funding;
mod history;
mod journal;
mod keys;
mod kms;
mod manifest;
mod nodes;
mod options;
mod payer;
mod plan;
mod preflight;
pub mod protect;
mod provider;
mod published;
mod quotas;
mod receipts;
mod registry;
mod release;
mod restore;
mod rotation;
mod secrets;
mod simulator;
mod strict;
mod summary;
#[cfg(test)]
mod tests;
pub mod transfer;
mod unverified;
mod variables;
mod wait;

pub use address::{AppAddress, CopyAddress, log_line};
pub use file::{Kind, kind};
pub use options::Options;
pub use plan::Restarts;
pub use published::Published;
pub use restore::newer::{Mark, check_anchor};
pub use rotation::refuse_earlier_root;
pub use secrets::hash_of_secret;
pub use wait::Paused;

use anyhow::{Context, Result, ensure};
use cluster::Cluster;
use defaults::with_defaults;
use file::Spec;
use funding::Upkeep;
use journal::{Folder, Journal};
use keys::{open_deployer, open_owner, open_wallet};
use payer::Account;
use plan::{Facts, Root, Step};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use summary::Cost;
use synod_chain::Wallet;
use synod_chain::operator::Ground;
use synod_chain::pinned::Pinned;
use synod_command::owner::{self, confirmed};
use synod_command::progress::Progress;
use synod_command::say;
use synod_wire::Address;

const FILE_LEN_MAX: u64 = 1 << 20;

/// Why a run has not finished.
#[derive(Debug)]
pub enum Error {
    Paused(Paused),
    Failed(anyhow::Error),
}

/// The directory that holds the state of the deployment file at `path`.
fn state_dir(path: &Path) -> Result<PathBuf> {
    let (shown, dir) = (path.display(), path.with_extension(""));
    ensure!(
        dir != path,
        "{shown} has no extension. Name the file {shown}.toml"
    );
    Ok(dir)
}

/// Writes a new deployment file.
pub fn init(path: &Path, kind: Kind) -> Result<()> {
    state_dir(path)?;
    let shown = path.display();
    // The RPC URLs will hold keys.
    let new = std::fs::File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
        .and_then(|mut new| new.write_all(file::template(kind).as_bytes()));
    new.with_context(|| format!("cannot create {shown}"))?;
    match kind {
        Kind::Simulator => say!("Wrote {shown}. Look it over, then run: synod deploy {shown}"),
        Kind::Dstack | Kind::Phala => {
            say!("Wrote {shown}. Fill it in, then run: synod deploy {shown} --keystore FILE")
        }
    }
    Ok(())
}

/// Prints what a CVM of the deployment has written to its serial console.
pub fn show_boot_log(path: &Path, cvm: &str) -> Result<()> {
    let spec = read(path).with_context(|| path.display().to_string())?;
    boot_log::show(spec, &Folder::open(state_dir(path)?)?, cvm)
}

/// Stops the simulator of a deployment file.
pub fn stop(path: &Path) -> Result<()> {
    simulator::stop(&state_dir(path)?)?;
    let shown = path.display();
    say!("The simulator has stopped. Start it again with: synod deploy {shown}");
    Ok(())
}

/// Makes the cluster match its deployment file.
pub async fn run(path: &Path, options: &Options<'_>) -> Result<(), Error> {
    deploy(path, options)
        .await
        .map_err(|why| match why.is::<Paused>() {
            true => Error::Paused(Paused(format!("{why:#}"))),
            false => Error::Failed(why),
        })
}

async fn deploy(path: &Path, options: &Options<'_>) -> Result<()> {
    let (shown, dir) = (path.display(), state_dir(path)?);
    ensure!(
        path.exists(),
        "{shown} does not exist. Write one with `synod deploy --init simulator`, dstack or phala"
    );
    let mut spec = read(path).with_context(|| shown.to_string())?;
    let folder = Folder::open(dir)?;
    // A named owner may be a Safe, so its key is opened after the chain has been read.
    let (owner, wallet) = match spec.owner {
        Some(owner) => (owner, None),
        None => match open_wallet(options, &spec) {
            Ok(wallet) => (wallet.address(), Some(wallet)),
            // A plan signs nothing.
            Err(why) if options.plan_only && options.key.keystore.is_none() => {
                (recorded_owner(&Journal::load(&folder)?).ok_or(why)?, None)
            }
            Err(why) => return Err(why),
        },
    };
    let mut journal = open_journal(&folder, &spec, owner)?;
    if spec.cluster.is_none() {
        check_against_journal(&spec, &mut journal).with_context(|| shown.to_string())?;
    }
    let applications = journal::of_applications(&folder);
    let journals = Vec::from_iter([&journal].into_iter().chain(applications.values()));
    absent::check_names(&options.absent, &journals)?;
    spec.restarted = (options.restart.as_deref())
        .map(|it| Ok::<_, anyhow::Error>(boot_log::find(&folder, it)?.1.name))
        .transpose()?;
    let (simulated, _hosts) = match spec.provider {
        Kind::Simulator => Some(simulator::start(options, &mut spec, &folder).await?),
        Kind::Dstack | Kind::Phala => None,
    }
    .unzip();
    if simulated.is_some() && !options.plan_only {
        nodes::await_start(&folder, &journal).await;
    }
    let roots = owner::roots(options.rpc_ca)?;
    let ground = Ground::find(&release::rpc(&spec), &roots).await?;
    ensure!(
        ground.chain_id == spec.chain_id,
        "`rpc` serves another chain: expected chain id {}, found {}",
        spec.chain_id,
        ground.chain_id
    );
    let upkeep = Upkeep::new(&spec, &Pinned::newest(&ground).await?.rates().await?);
    spec.fund_wei = funding::adoption_wei(&spec, &upkeep, options.tops_up);
    let kms = match simulated {
        Some(kms) => kms,
        None => kms::read(&spec, &Pinned::newest(&ground).await?).await?,
    };
    let api_token = defaults::apply(&mut spec, &folder, &journal, &kms)?;
    let site = apps::Site {
        options,
        spec: &spec,
        folder: &folder,
        ground: &ground,
        roots: &roots,
        kms: &kms,
        owner,
    };
    match Box::pin(converge_all(&site, journal, api_token, wallet, &upkeep)).await {
        Err(why) if why.is::<provider::Unreachable>() => {
            Err(apps::explain_unreachable(&site, why).await)
        }
        other => other,
    }
}

/// Deploys the cluster, unless it is somebody else's, and then the applications.
async fn converge_all(
    site: &apps::Site<'_>,
    journal: Journal,
    api_token: String,
    wallet: Option<Arc<Wallet>>,
    upkeep: &Upkeep,
) -> Result<()> {
    let (spec, folder) = (site.spec, site.folder);
    if spec.cluster.is_some() {
        site.join_cluster(&journal)?;
        return site.converge(wallet).await;
    }
    // A mistake in an application must not block the repair of a cluster.
    let is_new = journal.served.is_none();
    if is_new {
        site.check_files().await?;
    }
    let cluster = Cluster {
        kms: site.kms.clone(),
        provider: provider::Provider::open(spec, folder, &journal)?,
        api_token,
        spec,
        folder,
        journal,
        roots: site.roots.clone(),
        owner: site.owner,
        chain: None,
        release: None,
    };
    let wallet = converge(site, cluster, wallet, upkeep).await?;
    site.converge(wallet).await
}

/// Returns the key, if it has been opened.
async fn converge<'a>(
    site: &apps::Site<'a>,
    mut cluster: Cluster<'a>,
    wallet: Option<Arc<Wallet>>,
    upkeep: &Upkeep,
) -> Result<Option<Arc<Wallet>>> {
    let (options, ground) = (site.options, site.ground);
    let (spec, folder, owner) = (cluster.spec, cluster.folder, cluster.owner);
    cluster.journal.share_signed_nonce(folder);
    payer::await_interrupted(ground, &cluster.journal, owner).await?;
    let at = Pinned::newest(ground).await?;
    let account = Account::read(&at, owner).await?;
    ensure!(
        account.is_safe || !at.is_contract(owner).await?,
        "the owner {owner} is a contract, but no Safe. Use a Safe, or an account with a key"
    );
    let balance_wei = at.balance_wei(owner).await?;
    let facts = observe(options, &mut cluster, &at).await?;
    let restarts = options.restarts;
    let backup = restore::prepare(options, &cluster, &facts).await?;
    let steps = funded_plan(options, &cluster, &facts, upkeep)?;
    preflight::check(&mut cluster, &steps, ground).await?;
    let cost = Cost::of(&cluster, &facts, &steps, at.fee_wei().await?);
    summary::show(&cluster, &facts, &steps, &cost, upkeep, balance_wei)?;
    if options.plan_only {
        return Ok(wallet);
    }
    bucket_test::run(&cluster, &facts).await?;
    // A Safe pays no gas. The account that executes its transaction does.
    let (signer, owed_wei) = match account.is_safe {
        true => (
            open_deployer(options, spec, &cluster.journal, &at, &cost).await?,
            cost.funds_wei,
        ),
        false => (
            open_owner(options, spec, account, wallet)?,
            cost.total_wei(),
        ),
    };
    ensure!(
        balance_wei >= owed_wei,
        "the owner's balance does not cover the plan. Fund {owner} first"
    );
    let never_asks = options.never_asks;
    let question = restore::question(options);
    confirmed(question, never_asks || steps == [Step::Publish])?;
    prepare(&mut cluster)?;
    let mut run = apply::Run {
        cluster,
        payer: payer::Payer {
            ground,
            owner: account,
            signer,
            budget_wei: cost.total_wei(),
            never_asks,
            unsigned: payer::Unsigned::open(folder, spec.chain_id, owner)?,
        },
        raised_delay_s: plan::raised_delay_s(spec, &facts, restarts),
        tcb: plan::tcb_rule(spec, &facts),
        readopted: options.readopt.iter().copied().collect(),
        // Without a new file or CVM, the KMS has admitted every node before.
        admitted_at: (!steps.iter().any(Step::changes_cvm)).then_some(0),
        admissions: Vec::new(),
        backup,
        discards_newer_writes: options.discards_newer_writes,
        outdated: facts.outdated,
        timeout: options.timeout,
    };
    run.apply(&steps).await?;
    variables::review(&mut run.cluster).await?;
    report(&run.cluster)?;
    run.offer_level().await?;
    Ok(run.payer.signer.map(|it| it.wallet))
}

/// Top-ups come first, because a node without gas would hold up the other steps. A restore is checked before them.
fn funded_plan(
    options: &Options<'_>,
    cluster: &Cluster<'_>,
    facts: &Facts,
    upkeep: &Upkeep,
) -> Result<Vec<Step>> {
    let spec = cluster.spec;
    let mut steps = plan::plan(spec, facts, options.restarts)?;
    if options.tops_up {
        let top_ups = funding::top_ups(spec, facts, &steps, upkeep, cluster.owner);
        let checked = steps.iter().position(|it| *it == Step::CheckBackup);
        let at = checked.map_or(0, |it| it + 1);
        steps.splice(at..at, top_ups);
    }
    if defaults::begins_pausing(cluster)? {
        funding::check_pause(spec, facts, &steps, upkeep)?;
    }
    if options.never_asks && !options.plan_only {
        funding::check_unattended(spec, &steps)?;
    }
    Ok(steps)
}

/// Writes what the steps need, once the owner has agreed to them.
fn prepare(cluster: &mut Cluster<'_>) -> Result<()> {
    secrets::store(
        &cluster.spec.variables,
        cluster.folder,
        &cluster.journal,
        &cluster.api_token,
    )?;
    cluster.provider.save_credentials()?;
    cluster.journal.kms_contract = cluster.spec.kms_contract.map(|it| it.to_string());
    cluster.save()?;
    receipts::prepare(cluster)?;
    changes::prepare(cluster)?;
    cluster.write_compose()
}

fn report(cluster: &Cluster<'_>) -> Result<()> {
    let (spec, folder) = (cluster.spec, cluster.folder);
    let verdict = match spec.provider {
        Kind::Simulator => "SIMULATED, and runs until `synod deploy --stop`",
        Kind::Dstack | Kind::Phala if spec.simulator.root.is_some() => "SIMULATED",
        Kind::Dstack | Kind::Phala => "VERIFIED",
    };
    owner::report(&format!(
        "\nThe cluster is {verdict}.\ncontract   {}\nendpoints  {}clients    {}policy.toml, ca.pem, guard.flags and api-token in {dir}/\nreceipts   verify them with {dir}/receipts.toml",
        cluster.release()?.contract,
        folder.read("endpoints")?.unwrap_or_default(),
        cluster.journal.following.map_or("", |_| "follow.toml, "),
        dir = folder.path.display()
    ));
    Ok(())
}

/// What exists, with the exceptions that the flags make.
async fn observe(
    options: &Options<'_>,
    cluster: &mut Cluster<'_>,
    at: &Pinned<'_>,
) -> Result<Facts> {
    let nodes = absent::Group {
        deployment: cluster.spec,
        spec: cluster.spec,
        folder: cluster.folder,
        provider: &cluster.provider,
    };
    nodes.give_up(&mut cluster.journal, &options.absent).await?;
    if options.restore.is_some() {
        cluster.journal.forget_decisions();
    }
    let mut facts = cluster.observe(at).await?;
    variables::observe(cluster, &mut facts).await?;
    facts.has_followers = following::handed_out(cluster).is_some();
    facts.lost_hosts = following::lost_hosts(cluster).await;
    (facts.restores, facts.recovers) = (options.restore.is_some(), options.recovers);
    if options.recovers && !options.discards_newer_writes {
        facts.omitted_logs =
            absent::omitted_logs(cluster.spec, cluster.folder, &cluster.journal).await;
    }
    for node in &options.readopt {
        let missing = || format!("--readopt: the file has no [node.{node}]");
        facts
            .nodes
            .get_mut(node)
            .with_context(missing)?
            .is_deactivated = false;
    }
    if facts.root != Root::Accepted {
        let chain = cluster.chain()?;
        let old = at.kms_root(chain.domain().contract).await?;
        if !options.allow_earlier_root {
            refuse_earlier_root(&chain, cluster.kms.root, old, Progress::start()).await?;
        }
    }
    Ok(facts)
}

/// The owner that [`open_journal`] has recorded in an earlier run.
fn recorded_owner(journal: &Journal) -> Option<Address> {
    journal.identity.rsplit_once(", owned by ")?.1.parse().ok()
}

fn open_journal(folder: &Folder, spec: &Spec, owner: Address) -> Result<Journal> {
    let mut journal = Journal::load(folder)?;
    // Until the contract is recorded, only the first owner's nonces can find it.
    let identity = format!(
        "{} at {:?} on chain {}, owned by {owner}",
        spec.name, spec.provider, spec.chain_id
    );
    let is_same = |known: &str| {
        known == identity
            || journal.anchor.is_some() && known.split(',').next() == identity.split(',').next()
    };
    ensure!(
        journal.first_nonce.is_none() || is_same(&journal.identity),
        "{} holds another cluster: expected {}, found {identity}. Undo the change, or rename the file for a new cluster",
        folder.path.display(),
        journal.identity
    );
    journal.identity = identity;
    Ok(journal)
}

fn read(path: &Path) -> Result<Spec> {
    let mut spec = file::parse(&owner::read(path, FILE_LEN_MAX)?)?;
    ensure!(
        spec.omissions.is_empty(),
        "{}",
        spec.omissions.join("\n       ")
    );
    file::load_backup(&mut spec, path.parent().unwrap_or(Path::new("")))?;
    for warning in &spec.warnings {
        synod_command::output::warn(&format!("warning: {}: {warning}", path.display()));
    }
    if spec.cluster.is_none() {
        release::validate(&with_defaults(&spec))?;
    }
    Ok(spec)
}

/// The checks of the file that are only warnings for some running clusters.
fn check_against_journal(spec: &Spec, journal: &mut Journal) -> Result<()> {
    // A running cluster of release 0.3.0 may have keys that a new file cannot have. It keeps them until an upgrade.
    let warnings = match release::check_compose_keys(&with_defaults(spec)) {
        Err(why) if journal.served.is_some() => vec![format!("{why:#}")],
        checked => checked?,
    };
    // The simulator has one RPC endpoint, which would always give two warnings.
    for warning in warnings.iter().filter(|_| spec.provider != Kind::Simulator) {
        synod_command::output::warn(&format!("warning: {warning}"));
    }
    if let Some(memory_gb) = spec.memory_gb {
        preflight::check_sizes(spec, journal, memory_gb << 30)?;
    }
    Ok(())
}
