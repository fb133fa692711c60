//! Deploys the applications of the file, one after another, once the cluster serves.
//!
//! Each is like a small deployment: it has its own folder, journal, app contract and plan, and uses the nodes' payer and
//! providers. `release` makes what its CVMs run, `observe` reads what exists, `plan` chooses the steps, and `apply` and
//! `copies` take them.

mod admission;
mod apply;
mod copies;
mod env_file;
mod failure;
mod images;
mod import;
mod observe;
mod plan;
mod release;
mod site;
mod state;
mod summary;
#[cfg(test)]
mod tests;
mod upgrade;
mod urls;
mod versions;

pub(crate) use site::Site;

use crate::absent::{self, Group, Presence};
use crate::address::{self, AppAddress};
use crate::file::App;
use crate::journal::{self, Cvm, Journal};
use crate::keys::{open_deployer, open_owner};
use crate::payer::{self, Account, Payer, Unsigned};
use crate::provider::Provider;
use crate::summary::Cost;
use crate::wait::Paused;
use crate::{Published, following};
use anyhow::{Context, Result, ensure};
use plan::Step;
use state::{Application, Version};
use std::sync::Arc;
use synod_chain::Wallet;
use synod_chain::pinned::{Entry, Pinned};
use synod_command::output::{told, warn};
use synod_command::owner::confirmed;
use synod_command::say;
use upgrade::Revert;

/// What a team needs of the cluster's folder. The first three are required.
const CLIENT_FILES: [&str; 5] = [
    "guard.flags",
    "policy.toml",
    "ca.pem",
    following::POLICY,
    "rpc-ca.pem",
];

impl Site<'_> {
    /// Copies the files of somebody else's cluster into this deployment's folder, so that all commands take that.
    pub(crate) fn join_cluster(&self, journal: &Journal) -> Result<()> {
        ensure!(
            journal.first_nonce.is_none(),
            "{} holds a cluster of your own. Remove `cluster`, or rename the file",
            self.folder.path.display()
        );
        ensure!(
            !self.options.accepts_loss(),
            "--restore and --recover rebuild a cluster, and this file has only applications"
        );
        let theirs = Published::open(&self.path(self.spec.cluster.as_deref().unwrap_or_default())?)
            .context("`cluster`")?;
        ensure!(
            theirs.chain_id() == Some(&self.spec.chain_id.to_string()),
            "`cluster` is on chain {}. Set `chain-id` to that",
            theirs.chain_id().unwrap_or_default()
        );
        for (place, name) in CLIENT_FILES.into_iter().enumerate() {
            let path = theirs.dir.join(name);
            if place < 3 || path.exists() {
                let bytes = synod_command::owner::read(&path, crate::FILE_LEN_MAX);
                let bytes = bytes.with_context(|| {
                    format!("`cluster` has no {name}. Ask the cluster's owner for it")
                })?;
                self.folder.write(name, &synod_input::text(&bytes)?)?;
            }
        }
        Ok(())
    }

    /// Checks each application against an imaginary cluster, so that a mistake shows before the real one is paid for.
    pub(crate) async fn check_files(&self) -> Result<()> {
        for app in &self.spec.applications {
            let check = async {
                let (spec, folder) = (app.spec(self.spec), self.folder.of_application(&app.name)?);
                let cluster = release::imaginary_cluster(self, &folder)?;
                let mut application =
                    Application::open(self, app, &spec, &folder, &cluster, Version::OfFile)?;
                urls::check_placement(&application)?;
                application.check_hosts(spec.nodes.keys().copied())?;
                application.check_images().await?;
                application.rewrite()?;
                application.test_bucket().await
            };
            check.await.with_context(|| format!("[app.{}]", app.name))?;
        }
        Ok(())
    }

    /// `wallet` is the key that this run has opened, if any.
    pub(crate) async fn converge(&self, mut wallet: Option<Arc<Wallet>>) -> Result<()> {
        if self.folder.read(CLIENT_FILES[0])?.is_none() {
            return self
                .spec
                .applications
                .iter()
                .try_for_each(summary::show_preview);
        }
        let cluster = Published::open(&self.folder.path)?;
        let mut failures = Vec::new();
        let apps = match self.options.accepts_loss() {
            true => {
                self.after_loss(&cluster, wallet.as_deref(), &mut failures)
                    .await?
            }
            false => Vec::from_iter(&self.spec.applications),
        };
        if let Some(name) = &self.options.revert {
            let app = apps.iter().find(|it| it.name == *name);
            let app = app.with_context(|| format!("--revert: the file has no [app.{name}]"))?;
            return Box::pin(self.deploy(app, &cluster, &mut wallet, Version::Earlier)).await;
        }
        for app in apps {
            let Err(why) = self.converge_one(app, &cluster, &mut wallet).await else {
                continue;
            };
            // Without a key, the next application's transactions would take the same nonces.
            if why.is::<Paused>()
                && self.spec.owner.is_some()
                && (wallet.is_none() || app.approver.is_some())
            {
                return finish(failures.into_iter().chain([why]));
            }
            failures.push(if why.is::<Paused>() {
                why
            } else {
                why.context(format!("[app.{}]", app.name))
            });
        }
        if self.options.accepts_loss() {
            return finish(failures);
        }
        for (name, journal) in journal::of_applications(self.folder) {
            let is_gone = journal.application.as_ref().is_none_or(|it| it.is_removed)
                || journal.contract.is_none();
            if !is_gone && self.spec.applications.iter().all(|it| it.name != name) {
                let removed = self.remove(&name, journal).await;
                failures.extend(
                    removed
                        .with_context(|| format!("cannot stop the application {name}"))
                        .err(),
                );
            }
        }
        finish(failures)
    }

    /// Deploys the file's version, and goes back if that fails and the owner agrees.
    async fn converge_one(
        &self,
        app: &App,
        cluster: &Published,
        wallet: &mut Option<Arc<Wallet>>,
    ) -> Result<()> {
        ensure!(
            cluster.flag("rpc-hosts").is_some(),
            "the cluster's clients are pinned, so each upgrade of it would stop the application. Its file needs clients = \"follow\""
        );
        let result = Box::pin(self.deploy(app, cluster, wallet, Version::OfFile)).await;
        if result.as_ref().is_err_and(|why| why.is::<Revert>()) {
            Box::pin(self.deploy(app, cluster, wallet, Version::Earlier)).await?;
        }
        result
    }

    async fn deploy(
        &self,
        app: &App,
        cluster: &Published,
        wallet: &mut Option<Arc<Wallet>>,
        version: Version,
    ) -> Result<()> {
        let (spec, folder, options) = (
            app.spec(self.spec),
            self.folder.of_application(&app.name)?,
            self.options,
        );
        let mut application = Application::open(self, app, &spec, &folder, cluster, version)?;
        if version == Version::OfFile {
            urls::check_placement(&application)?;
        }
        application.journal.share_signed_nonce(self.folder);
        payer::await_interrupted(self.ground, &application.journal, self.owner).await?;
        let at = Pinned::newest(self.ground).await?;
        let account = Account::read(&at, self.owner).await?;
        ensure!(
            !account.is_safe || app.approver.is_some(),
            "a Safe cannot sign guard's approvals. Set `approver` to an account with a key"
        );
        let facts = application.observe(&at).await?;
        let steps = match version {
            Version::OfFile => plan::plan(&facts),
            Version::Earlier => plan::plan_revert(&facts),
        };
        let stops_copy = |it: &Step| matches!(it, Step::Update(_) | Step::Delete(_));
        ensure!(
            !options.accepts_loss() || !steps.iter().any(stops_copy),
            "a copy has returned, and may have the only newest data. Run: synod app status {}",
            app.name
        );
        if steps.is_empty() {
            return summary::show_state(&application).await;
        }
        application.check_plan(&facts).await?;
        let is_new_code = |it: &Step| matches!(it, Step::Allow(Entry::Compose(_)));
        if version == Version::OfFile && steps.iter().any(is_new_code) {
            application.check_images().await?;
        }
        admission::check(&application, facts.admission.as_ref())?;
        let mut notes = admission::describe_quota(cluster, facts.admission.as_ref()).await?;
        let mut reverted = Vec::new();
        if version == Version::Earlier {
            reverted = application.describe_revert().await?;
            notes.extend(reverted.iter().map(|it| format!("revert     {it}")));
        }
        let cost = summary::show(&application, &steps, &notes, at.fee_wei().await?)?;
        if options.plan_only {
            return Ok(());
        }
        application.test_bucket().await?;
        let mut payer = self
            .payer(&application, &at, (&steps, &cost), wallet.take())
            .await?;
        application.wallet = payer.signer.as_ref().map(|it| Arc::clone(&it.wallet));
        let applied = application.apply(&mut payer, &steps).await;
        *wallet = payer.signer.map(|it| it.wallet);
        match applied {
            Ok(()) => summary::show_state(&application).await?,
            Err(why) => return Err(application.conclude(why).await),
        }
        for line in reverted {
            say!("{line}");
        }
        Ok(())
    }

    /// Opens the key that the steps need, and asks for the owner's consent.
    async fn payer<'a>(
        &'a self,
        application: &Application<'a>,
        at: &Pinned<'_>,
        (steps, cost): (&[Step], &Cost),
        wallet: Option<Arc<Wallet>>,
    ) -> Result<Payer<'a>> {
        let (options, spec, account) = (
            self.options,
            application.spec,
            Account::read(at, self.owner).await?,
        );
        let signs = cost.total_wei() > 0 || steps.contains(&Step::Admit) && spec.cluster.is_none();
        let signer = match account.is_safe {
            true => open_deployer(options, spec, &application.journal, at, cost).await?,
            false if signs || wallet.is_some() => open_owner(options, spec, account, wallet)?,
            false => None,
        };
        ensure!(
            account.is_safe || at.balance_wei(self.owner).await? >= cost.total_wei(),
            "the contract owner's balance does not cover the plan. Fund {} first",
            self.owner
        );
        let has_agreed = application.version == Version::Earlier && options.revert.is_none();
        confirmed(
            "Continue?",
            options.never_asks || has_agreed || steps == [Step::AwaitService],
        )?;
        Ok(Payer {
            ground: self.ground,
            owner: account,
            signer,
            budget_wei: cost.total_wei(),
            never_asks: options.never_asks,
            unsigned: Unsigned::open(application.folder, spec.chain_id, self.owner)?,
        })
    }

    /// Returns the applications that have lost every CVM, and so get new ones in this run. The others are left alone,
    /// because a copy may hold the only newest data. They need no compose file either. Each of them that does not serve
    /// adds to `failures`.
    async fn after_loss(
        &self,
        cluster: &Published,
        wallet: Option<&Wallet>,
        failures: &mut Vec<anyhow::Error>,
    ) -> Result<Vec<&App>> {
        let mut lost = Vec::new();
        let (mut remaining, journals) = (Vec::new(), journal::of_applications(self.folder));
        let (addresses, wallet) = (
            AppAddress::all(&self.folder.path)?,
            wallet.filter(|it| it.address() == self.owner),
        );
        for app in &self.spec.applications {
            let Some(address) = addresses.get(&app.name) else {
                continue;
            };
            let mut found = None;
            if let Some(journal) = journals.get(&app.name) {
                found = self.survey(&app.name, journal).await.ok();
                if let Some(found) = &found
                    && absent::gives_up_all(&self.options.absent, journal, found)
                {
                    match self.options.plan_only {
                        true => summary::show_lost(&app.name, found)?,
                        false => lost.push(app),
                    }
                    continue;
                }
            }
            if self.options.plan_only {
                say!(
                    "\napp        {} is left as it is, because --absent does not declare all its CVMs lost",
                    app.name
                );
                continue;
            }
            // The backup or the remaining log may be older than the admission.
            let id = address.app_id.parse()?;
            if let Err(why) = admission::ensure(self, app, cluster, id, wallet).await {
                say!("app        {}: {why:#}", app.name);
            }
            match found.filter(|all| all.iter().all(|it| it.1 != Presence::Running)) {
                Some(found) => failures.push(summary::down(&app.name, &found)),
                None => remaining.push((app.name.as_str(), address)),
            }
        }
        for (name, address) in remaining {
            failures.extend(summary::await_survivor(self, name, address).await.err());
        }
        Ok(lost)
    }

    /// Asks about each CVM of an application, which may have left the file.
    pub(crate) async fn survey(
        &self,
        name: &str,
        journal: &Journal,
    ) -> Result<Vec<(Cvm, Presence)>> {
        let app = self.spec.applications.iter().find(|it| it.name == name);
        let spec = &app.map_or_else(|| self.spec.of_application(name), |it| it.spec(self.spec));
        let folder = &self.folder.of_application(name)?;
        let provider = &Provider::open(spec, folder, journal)?;
        let group = Group {
            deployment: self.spec,
            spec,
            folder,
            provider,
        };
        group.survey(journal).await
    }

    /// Stops the CVMs of an application that has left the file. Its keys, its disks and its data stay.
    async fn remove(&self, name: &str, mut journal: Journal) -> Result<()> {
        let (spec, folder) = (
            self.spec.of_application(name),
            self.folder.of_application(name)?,
        );
        let (provider, app) = (
            Provider::open(&spec, &folder, &journal)?,
            journal.contract.as_deref().unwrap_or_default().parse()?,
        );
        let group = Group {
            deployment: self.spec,
            spec: &spec,
            folder: &folder,
            provider: &provider,
        };
        group.give_up(&mut journal, &self.options.absent).await?;
        let address = AppAddress::read(&folder.path)?.unwrap_or_default();
        let statuses = address.statuses().await;
        let mut cvms = Vec::from_iter(journal.cvms.iter().filter(|it| !it.is_deleted));
        let status = |name: &str| statuses.get(name).and_then(|it| it.as_ref().ok());
        cvms.sort_by_key(|it| status(&it.name).is_some_and(|it| it.is_mounted));
        for cvm in &cvms {
            if provider
                .find(cvm, Some(app))?
                .is_some_and(|it| !it.is_stopped())
            {
                copies::check_stop(name, &cvm.name, &statuses, self.options.restarts)?;
            }
        }
        let names = Vec::from_iter(cvms.iter().map(|it| it.name.as_str())).join(", ");
        say!(
            "\napp        {name} is no longer in the file\n   1. stop its CVMs {names}. Their disks and its data stay"
        );
        if self.options.plan_only {
            return Ok(());
        }
        confirmed("Continue?", self.options.never_asks)?;
        cvms.iter().try_for_each(|it| provider.stop(it, app))?;
        if folder.read(address::FILE)?.is_some() {
            std::fs::remove_file(folder.path.join(address::FILE))?;
        }
        let record = journal.application.get_or_insert_default();
        (record.is_removed, record.has_served) = (true, false);
        journal.save(&folder)?;
        say!(
            "{name} has stopped. Its disks may still be billed. To start it again, put [app.{name}] back, and keep {}.",
            folder.path.display()
        );
        Ok(())
    }
}

/// Shows each failure, and returns the one that decides the exit code.
fn finish(failures: impl IntoIterator<Item = anyhow::Error>) -> Result<()> {
    let mut failures = Vec::from_iter(failures);
    failures.sort_by_key(|it| !it.is::<Paused>());
    let last = failures.pop();
    failures.iter().for_each(|it| warn(&told(it)));
    last.map_or(Ok(()), Err)
}

/// Adds every CVM that cannot be reached to an error about the first one.
pub(crate) async fn explain_unreachable(site: &Site<'_>, why: anyhow::Error) -> anyhow::Error {
    let (spec, folder) = (site.spec, site.folder);
    let of_nodes = async {
        let journal = Journal::load(folder)?;
        let provider = &Provider::open(spec, folder, &journal)?;
        let group = Group {
            deployment: spec,
            spec,
            folder,
            provider,
        };
        group.survey(&journal).await
    };
    let mut found = of_nodes.await.unwrap_or_default();
    for (name, journal) in journal::of_applications(folder) {
        found.extend(site.survey(&name, &journal).await.unwrap_or_default());
    }
    match absent::advice(&found) {
        Some(advice) => anyhow::anyhow!("{why:#}\n{advice}"),
        None => why,
    }
}
