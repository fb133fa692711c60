//! Carries out the steps of a plan.

mod admission;
mod adoption;
mod before_restart;
mod level;
mod quota_request;
mod recovering;
mod restoring;
mod survey;

use super::cluster::Cluster;
use super::file::{Kind, LIFETIME_S, NODES_MAX};
use super::journal::Served;
use super::payer::{Payer, Transaction};
use super::plan::{Step, Tcb};
use super::provider::VARIABLES;
use super::restore::Chosen;
use super::wait::{Paused, until};
use super::{changes, clients, following, nodes, receipts, release};
use anyhow::{Context, Result, ensure};
use std::collections::BTreeSet;
use std::time::Duration;
use synod_chain::governance::{Action, Decision};
use synod_chain::operator::{self, Access, DeployParams};
use synod_chain::pinned::Entry;
use synod_command::output::{plain, warn};
use synod_command::owner::report;
use synod_wire::Address;

pub(super) struct Run<'a> {
    pub cluster: Cluster<'a>,
    pub payer: Payer<'a>,
    pub outdated: BTreeSet<Entry>,
    /// See `plan::raised_delay_s`.
    pub raised_delay_s: Option<u32>,
    /// The contract's rule once the plan's transactions are mined.
    pub tcb: Tcb,
    /// A block at which the contracts admitted the CVMs. If the finalized state is pruned, the run waits for this block.
    pub admitted_at: Option<u64>,
    /// The nodes of `--readopt`.
    pub readopted: BTreeSet<u64>,
    /// The commands that set quotas and admit applications with a cold wallet.
    pub admissions: Vec<String>,
    /// The backup of `--restore`.
    pub backup: Option<Chosen>,
    /// `--discard-newer-writes`.
    pub discards_newer_writes: bool,
    /// For each wait.
    pub timeout: Duration,
}

impl Run<'_> {
    pub(super) async fn apply(&mut self, steps: &[Step]) -> Result<()> {
        let mut previous = None;
        for (number, step) in (1..).zip(steps) {
            // A cold wallet signs in one batch the transactions that need nothing to be mined first.
            let is_batched = match (previous.replace(step), step) {
                (Some(Step::Adopt(_)), Step::Adopt(_)) => true,
                (Some(Step::DeployContract), _) | (_, Step::Adopt(_)) => false,
                _ => step.gas() > 0,
            };
            if !is_batched {
                self.payer.unsigned.pause_for_signatures()?;
            }
            report(&format!(
                "{:<8}{}",
                format!("{number}/{}", steps.len()),
                step.describe(self.cluster.spec)
            ));
            self.take(step)
                .await
                .map_err(|why| match why.is::<Paused>() {
                    true => why,
                    false => why.context(format!(
                        "step {number} failed. It is safe to repeat the command"
                    )),
                })?;
            self.cluster.save()?;
        }
        self.payer.unsigned.pause_for_signatures()?;
        ensure!(
            self.admissions.is_empty(),
            Paused(format!(
                "The cluster serves, but its owner has yet to sign for quotas or applications. Sign with:\n{}",
                self.admissions.join("\n")
            ))
        );
        Ok(())
    }

    async fn take(&mut self, step: &Step) -> Result<()> {
        let (spec, root) = (self.cluster.spec, self.cluster.kms.root);
        let action = match *step {
            Step::DeployContract => return self.deploy_contract().await,
            Step::DeployAnchor => return self.deploy_anchor().await,
            Step::AwaitDelay => return self.await_delay().await,
            Step::AwaitClients => return self.await_clients().await,
            Step::AwaitKms => return self.await_kms_for_all().await,
            Step::RaiseLevel(level) => return self.raise_level(level).await,
            Step::AwaitRefunds => return self.await_refunds().await,
            Step::Create(node) => return self.create(node).await,
            Step::Start(node) => return self.start(node).await,
            Step::AwaitQuorum(node) => return self.await_quorum(node).await,
            Step::Update(node) => return self.update(node).await,
            Step::Adopt(node) => return self.adopt(node).await,
            Step::CheckBackup => return self.check_backup().await,
            Step::Restore => return self.restore().await,
            Step::Recover => return self.recover().await,
            Step::Join(node) => return self.join(node).await,
            Step::Publish => return self.publish().await,
            Step::SetQuotas(_) => {
                let wallet = self.payer.owner_wallet();
                let command = quota_request::set(&mut self.cluster, wallet, self.timeout).await?;
                self.admissions.extend(command);
                return Ok(());
            }
            Step::Admit(app) => return until(self.timeout, async || self.admit(app).await).await,
            Step::Delete(ref name) => return self.delete(name),
            Step::Register => {
                Action::RegisterWithKms(spec.kms_contract.context("no KMS contract")?)
            }
            Step::Mint(node) => Action::Decision(Decision::Mint {
                to: spec.nodes[&node].owner.unwrap_or(self.cluster.owner),
                name: self.cluster.token_name(node),
                price_wei: 0,
            }),
            Step::TopUp { wallet, wei, .. } => Action::Decision(Decision::Pay { to: wallet, wei }),
            Step::AllowCompose => self.allow(Entry::Compose(self.cluster.release()?.hash)),
            Step::Allow(entry) => self.allow(entry),
            Step::SetTcbRule(tcb) => {
                self.cluster.journal.has_relaxed_tcb |= tcb == Tcb::Any;
                let (at, contract) = (self.payer.pinned().await?, self.cluster.release()?.contract);
                Action::Decision(Decision::Platform {
                    any_device: at.allows_any_device(contract).await?,
                    tcb_up_to_date: tcb == Tcb::UpToDate,
                })
            }
            Step::ProposeRoot => Action::Decision(Decision::ProposeRoot(root)),
            Step::AcceptRoot => Action::Decision(Decision::AcceptRoot(root)),
            Step::Remove(Entry::Compose(hash)) => Action::RemoveCompose(hash),
            Step::Remove(Entry::Image(hash)) => Action::RemoveImage(hash),
            Step::Remove(Entry::Device(hash)) => Action::RemoveDevice(hash),
            Step::SetDelay(delay_s) => Action::SetDelay(delay_s),
        };
        self.pay(Transaction::Call(&self.cluster.chain()?, action))
            .await
            .map(drop)
    }

    async fn pay(&mut self, transaction: Transaction<'_>) -> Result<Address> {
        self.payer
            .pay(self.cluster.folder, &mut self.cluster.journal, transaction)
            .await
    }

    fn allow(&mut self, entry: Entry) -> Action {
        self.cluster.journal.remember(entry);
        match entry {
            Entry::Compose(hash) => Action::Decision(Decision::AllowCompose(hash)),
            Entry::Image(hash) => Action::Decision(Decision::AllowImage(hash)),
            Entry::Device(hash) => Action::AllowDevice(hash),
        }
    }

    async fn deploy_contract(&mut self) -> Result<()> {
        let nodes = self.cluster.spec.nodes.len();
        let params = DeployParams {
            owner: self.cluster.owner,
            kms_root: self.cluster.kms.root,
            allowed_apps: Vec::new(),
            // With strict signing, the founders must be enough to confirm all others at once.
            founders: nodes.min(3).max(nodes / 2 + 1) as u64,
            max_nodes: NODES_MAX,
            max_lifetime_s: LIFETIME_S,
        };
        let address = self.pay(Transaction::Contract(&params)).await?;
        if self.payer.signer.is_some() {
            self.cluster.chain = Some(self.cluster.connect(address).await?);
            self.cluster.journal.contract = Some(address.to_string());
        }
        Ok(())
    }

    async fn deploy_anchor(&mut self) -> Result<()> {
        let address = self
            .pay(Transaction::Anchor(&self.cluster.chain()?))
            .await?;
        if self.payer.signer.is_some() {
            self.cluster.journal.anchor = Some(address.to_string());
        }
        self.cluster.save()?;
        let at = self.payer.pinned().await?;
        self.cluster.set_release(&at, address).await?;
        self.cluster.write_compose()
    }

    async fn token(&self, node: u64) -> Result<Access> {
        let tokens = operator::tokens(&self.cluster.chain()?).await?;
        tokens
            .into_iter()
            .find(|it| it.token.0 == node)
            .with_context(|| format!("token {node} does not exist"))
    }

    /// Writes the node's variables, and returns the fingerprint of what it will run.
    async fn before_boot(&mut self, node: u64) -> Result<String> {
        self.await_kms(node).await?;
        receipts::open(&self.cluster, self.payer.ground).await?;
        let incarnation = self.token(node).await?.incarnation.0;
        let cluster = &mut self.cluster;
        let variables = &cluster.spec.variables;
        super::secrets::begin_use(variables, cluster.folder, &mut cluster.journal)?;
        cluster.journal.mark_used(&cluster.entries());
        // A repeated update may find that the provider has nothing left to restart.
        cluster.cvm(node).booted_after.get_or_insert(incarnation);
        cluster.folder.write(
            VARIABLES,
            &release::variables(cluster.spec, node, &cluster.api_token),
        )?;
        Ok(cluster
            .release()?
            .fingerprint(cluster.spec, node, &cluster.api_token))
    }

    async fn create(&mut self, node: u64) -> Result<()> {
        self.cluster.cvm(node).runs = Some(self.before_boot(node).await?);
        self.cluster.save()?;
        let cvm = self.cluster.cvm(node).clone();
        let (provider, release) = (&self.cluster.provider, self.cluster.release()?);
        // The plan may be hours old.
        if provider.find(&cvm, Some(release.contract))?.is_none() {
            provider.create(&cvm, release, self.cluster.kms.root)?;
        }
        until(self.timeout, async || provider.get(&cvm, release.contract))
            .await
            .map(drop)
    }

    async fn start(&mut self, node: u64) -> Result<()> {
        self.before_boot(node).await?;
        let cvm = self.cluster.cvm(node).clone();
        self.cluster
            .provider
            .start(&cvm, self.cluster.release()?.contract)
    }

    async fn update(&mut self, node: u64) -> Result<()> {
        let fingerprint = self.before_boot(node).await?;
        self.cluster.cvm(node).runs = None;
        // If the new gateway turns out to be wrong, the way back is a change of gateway too.
        if let Some(served) = &mut self.cluster.journal.served {
            let gateway = &self.cluster.spec.nodes[&node].gateway;
            served
                .gateways
                .entry(node)
                .and_modify(|it| it.clone_from(gateway));
        }
        self.cluster.save()?;
        let cvm = self.cluster.cvm(node).clone();
        self.cluster
            .provider
            .update(&cvm, self.cluster.release()?, self.cluster.kms.root)?;
        self.cluster.cvm(node).runs = Some(fingerprint);
        Ok(())
    }

    async fn await_quorum(&mut self, node: u64) -> Result<()> {
        // A new CVM takes minutes to boot, and the answer must still hold when it takes over.
        let keeps_disk = self.cluster.cvm(node).is_adopted;
        let wanted =
            self.cluster
                .release()?
                .fingerprint(self.cluster.spec, node, &self.cluster.api_token);
        if !keeps_disk && self.cluster.cvm(node).runs == Some(wanted) {
            until(self.timeout, async || self.verify(node, &[]).await).await?;
        }
        let (folder, journal) = (self.cluster.folder, &self.cluster.journal);
        let spares = async || {
            let warnings = nodes::ensure_spare(folder, journal, node, keeps_disk).await;
            warnings.with_context(|| {
                format!("node {node} cannot restart yet. If the cluster needs this change to work again, pass --restart-all. \
                    If lost disks keep it from electing a leader, pass --recover")
            })
        };
        let warnings = match spares().await {
            Ok(warnings) => warnings,
            Err(why) => {
                warn(&plain(&format!("waiting: {why:#}")));
                until(self.timeout, spares).await?
            }
        };
        for warning in warnings {
            warn(&plain(&format!("warning: {warning}")));
        }
        Ok(())
    }

    /// Checks a fresh quote against the file, and returns the node's URL.
    async fn verify(&mut self, node: u64, further: &[String]) -> Result<String> {
        let cvm = self.cluster.cvm(node).clone();
        let Cluster {
            spec,
            folder,
            provider,
            kms,
            ..
        } = &self.cluster;
        let release = self.cluster.release()?;
        let vm = provider.get(&cvm, release.contract)?;
        let state = || {
            let advice = match vm.boot_error.as_deref().filter(|it| !it.is_empty()) {
                Some(error) => {
                    format!("its boot failed ({error}). Check `device` in [node.{node}]")
                }
                None => format!(
                    "it cannot be verified. If that lasts, check `gateway` in [node.{node}]"
                ),
            };
            plain(&match spec.provider {
                Kind::Simulator => {
                    let error = vm.boot_error.as_deref().unwrap_or_default();
                    format!("CVM {} is {} {error}", cvm.name, vm.status)
                        .trim_end()
                        .to_owned()
                }
                Kind::Dstack | Kind::Phala => format!(
                    "CVM {} has the status {}, and {advice}",
                    cvm.name, vm.status
                ),
            })
        };
        let url = provider
            .url(&cvm, &vm)
            .context("it has no instance id yet")
            .with_context(state)?;
        let device = Entry::Device(spec.nodes[&node].device);
        let entries = [
            Entry::Compose(release.hash),
            Entry::Image(spec.os_image_hash),
            device,
        ]
        .into();
        let policy = release::policy(
            spec,
            release.contract,
            &entries,
            &[hex::encode(&kms.id)].into(),
        );
        let policy = format!("{policy}kms_root = \"{}\"\n", kms.root);
        let expected = [
            format!("--chain-id={}", spec.chain_id),
            format!("--contract={}", release.contract),
            format!("--token={node}"),
        ];
        if let Err(why) = nodes::verify(folder, &url, &policy, &[&expected, further].concat()).await
        {
            return Err(super::unverified::explain(why.context(state()), &url).await);
        }
        self.cluster.cvm(node).url = Some(url.clone());
        Ok(url)
    }

    async fn join(&mut self, node: u64) -> Result<()> {
        let (cvm, app) = (
            self.cluster.cvm(node).clone(),
            self.cluster.release()?.contract,
        );
        let mut may_start = true;
        let url = until(self.timeout, async || {
            let (verified, provider) = (self.verify(node, &[]).await, &self.cluster.provider);
            // Phala restarts a CVM in the background, and leaves it down if that fails.
            if verified.is_err() && may_start && provider.get(&cvm, app)?.status == "error" {
                may_start = false;
                provider.start(&cvm, app)?;
            }
            verified.with_context(|| {
                format!("node {node} is not ready (if its host is gone, see \"Replace a host\" in docs/cluster/deploy.md)")
            })
        })
        .await?;
        self.await_serving(node, &url).await
    }

    async fn await_serving(&mut self, node: u64, url: &str) -> Result<()> {
        let before = self.cluster.cvm(node).booted_after.unwrap_or(0);
        let Cluster {
            folder, journal, ..
        } = &self.cluster;
        let has_log = until(self.timeout, async || {
            let status = nodes::status(folder, Some(url)).await?;
            if nodes::waits_for_log(&status) && survey::all_logs_are_lost(&self.cluster).await {
                return Ok(false);
            }
            ensure!(
                status.phase == "serving" && !status.muted,
                "node {node}: {}",
                status.summary
            );
            ensure!(status.incarnation > before, "node {node} has not restarted");
            let voters = nodes::voters(folder, journal).await?;
            ensure!(
                voters.iter().any(|it| it.token_id == node && it.caught_up),
                "node {node} is catching up"
            );
            super::history::ensure_fetched(&self.cluster, node, url).await?;
            nodes::ensure_signs(folder, node, url).await?;
            Ok(true)
        })
        .await?;
        ensure!(has_log, survey::ALL_LOST);
        self.cluster.cvm(node).booted_after = None;
        Ok(())
    }

    async fn publish(&mut self) -> Result<()> {
        let spec = self.cluster.spec;
        for &node in spec.nodes.keys() {
            self.join(node).await?;
        }
        let record_number = async || super::evaluation::record(&mut self.cluster).await;
        until(self.timeout, record_number).await?;
        until(self.timeout, async || {
            super::strict::record(&mut self.cluster).await
        })
        .await?;
        let block = self.cluster.chain()?.head().await?.number;
        let record = following::next(self.cluster.journal.following, spec.delay_s, block);
        self.cluster.journal.following =
            following::is_wanted(spec, &self.cluster.journal).then_some(record);
        let kms_id = hex::encode(&self.cluster.kms.id);
        self.cluster.journal.served = Some(Served {
            kms_id,
            delay_s: spec.delay_s,
            tcb_grace_s: spec.tcb_grace_s,
            gateways: spec
                .nodes
                .iter()
                .map(|(node, it)| (*node, it.gateway.clone()))
                .collect(),
        });
        self.cluster.journal.mark_used(&self.cluster.entries());
        self.cluster.observe_quotas().await?;
        receipts::retire_others(&self.cluster, self.payer.ground).await?;
        changes::record_served(&self.cluster)?;
        clients::write_all(&mut self.cluster)
    }

    fn delete(&mut self, name: &str) -> Result<()> {
        let app = self.cluster.release()?.contract;
        for cvm in self
            .cluster
            .journal
            .cvms
            .iter_mut()
            .filter(|it| it.name == name)
        {
            let advice = || {
                format!(
                    "{name} may still be billed. If its host is gone for good, pass --absent {name}"
                )
            };
            self.cluster
                .provider
                .delete(cvm, app)
                .with_context(advice)?;
            cvm.is_deleted = true;
        }
        Ok(())
    }
}
