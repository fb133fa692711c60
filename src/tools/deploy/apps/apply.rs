//! Carries out the steps of an application's plan.

use super::admission;
use super::copies::is_final;
use super::plan::Step;
use super::state::Application;
use crate::file::LIFETIME_S;
use crate::payer::{self, Payer, Transaction};
use crate::plan::Tcb;
use crate::provider::{COMPOSE_JSON, COMPOSE_YAML};
use anyhow::{Context, Result};
use std::time::Duration;
use synod_chain::governance::{Action, Decision};
use synod_chain::operator::DeployParams;
use synod_chain::pinned::Entry;
use synod_command::owner::report;

/// The nodes show a copy's new state within this time. Until then, `synod check` would fail after a deployment.
const REPORT_DELAY: Duration = Duration::from_secs(3);

impl Application<'_> {
    pub(super) async fn apply(&mut self, payer: &mut Payer<'_>, steps: &[Step]) -> Result<()> {
        self.begin_upgrade().await?;
        self.prepare(steps)?;
        let mut previous = None;
        for (number, step) in (1..).zip(steps) {
            // A cold wallet signs in one batch the transactions that need nothing to be mined first.
            if previous.replace(step) == Some(&Step::DeployContract) || step.gas() == 0 {
                payer.unsigned.pause_for_signatures()?;
            }
            report(&format!(
                "{:<8}{}",
                format!("{number}/{}", steps.len()),
                step.describe()
            ));
            self.take(payer, step)
                .await
                .map_err(|why| match is_final(&why) {
                    true => why,
                    false => why.context(format!(
                        "step {number} failed. {}",
                        self.site.next_run("It is safe to repeat the command")
                    )),
                })?;
            self.save()?;
        }
        Ok(payer.unsigned.pause_for_signatures()?)
    }

    /// Writes what the steps need, once the owner has agreed to them.
    fn prepare(&mut self, steps: &[Step]) -> Result<()> {
        self.provider.save_credentials()?;
        self.record().is_removed = false;
        self.record().has_served &= !steps.contains(&Step::AwaitService);
        self.save()?;
        let (application, files) = (&self.draft.application, self.draft.to_record().files()?);
        crate::protect::deployed::record(&self.folder.path, application, &files)?;
        self.folder.write(COMPOSE_YAML, &self.release.yaml)?;
        self.folder.write(COMPOSE_JSON, &self.release.json)
    }

    async fn take(&mut self, payer: &mut Payer<'_>, step: &Step) -> Result<()> {
        let action = match *step {
            Step::DeployContract => return self.deploy_contract(payer).await,
            Step::Admit => {
                return admission::ensure(
                    self.site,
                    self.app,
                    self.cluster,
                    self.release.contract,
                    payer.owner_wallet(),
                )
                .await;
            }
            Step::Create(host) => return self.create(host).await,
            Step::Start(host) => return self.start(host).await,
            Step::Update(ref hosts) => return self.update(hosts.clone()).await,
            Step::AwaitService => {
                self.await_service().await?;
                tokio::time::sleep(REPORT_DELAY).await;
                return Ok(());
            }
            Step::Delete(ref name) => return self.delete(name).await,
            Step::Register => {
                Action::RegisterWithKms(self.spec.kms_contract.context("no KMS contract")?)
            }
            Step::Allow(entry) => {
                self.journal.remember(entry);
                match entry {
                    Entry::Compose(hash) => Action::Decision(Decision::AllowCompose(hash)),
                    Entry::Image(hash) => Action::Decision(Decision::AllowImage(hash)),
                    Entry::Device(hash) => Action::AllowDevice(hash),
                }
            }
            Step::SetTcbRule(tcb) => {
                self.journal.has_relaxed_tcb |= tcb == Tcb::Any;
                Action::Decision(Decision::Platform {
                    any_device: false,
                    tcb_up_to_date: tcb == Tcb::UpToDate,
                })
            }
            Step::Withdraw(Entry::Compose(hash)) => Action::RemoveCompose(hash),
            Step::Withdraw(Entry::Image(hash)) => Action::RemoveImage(hash),
            Step::Withdraw(Entry::Device(hash)) => Action::RemoveDevice(hash),
        };
        let chain = self
            .chain
            .as_ref()
            .context("the app contract is not deployed")?;
        payer
            .pay(
                self.folder,
                &mut self.journal,
                Transaction::Call(chain, action),
            )
            .await
            .map(drop)
    }

    /// It is a membership contract that no node can join, because nobody has the key of its KMS root.
    async fn deploy_contract(&mut self, payer: &mut Payer<'_>) -> Result<()> {
        let params = DeployParams {
            owner: self.site.owner,
            kms_root: self.record().tag.parse()?,
            allowed_apps: Vec::new(),
            founders: 1,
            max_nodes: 1,
            max_lifetime_s: LIFETIME_S,
        };
        let address = payer
            .pay(
                self.folder,
                &mut self.journal,
                Transaction::Contract(&params),
            )
            .await?;
        if payer.signer.is_some() {
            self.chain = Some(payer::connect(self.spec, self.site.roots, address).await?);
            (self.journal.contract, self.release.contract) = (Some(address.to_string()), address);
        }
        Ok(())
    }
}
