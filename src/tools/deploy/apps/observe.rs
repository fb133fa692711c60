//! Reads how much of an application exists.

use super::plan::{Copy, Facts};
use super::state::Application;
use super::{admission, copies};
use crate::absent::{self, Group};
use crate::address::AppAddress;
use crate::plan::{Tcb, hardware};
use crate::provider::Unreachable;
use crate::{journal, kms, payer};
use anyhow::{Context, Result, ensure};
use std::collections::BTreeSet;
use synod_api::types::{CopyState, CopyStatus};
use synod_chain::ChainError;
use synod_chain::pinned::{Entry, Pinned, created_address};

impl Application<'_> {
    /// What the app contract has to allow.
    pub(super) fn entries(&self) -> BTreeSet<Entry> {
        hardware(self.spec)
            .into_iter()
            .chain([Entry::Compose(self.release.hash)])
            .collect()
    }

    /// The file's rule for the nodes applies to the applications too.
    pub(super) fn tcb(&self) -> Tcb {
        match self.spec.tcb_grace_s {
            Some(1..) => Tcb::Any,
            Some(0) | None => Tcb::UpToDate,
        }
    }

    pub(super) async fn observe(&mut self, at: &Pinned<'_>) -> Result<Facts> {
        let group = Group {
            deployment: self.site.spec,
            spec: self.spec,
            folder: self.folder,
            provider: &self.provider,
        };
        group
            .give_up(&mut self.journal, &self.site.options.absent)
            .await?;
        match self.app.phala_kms_id {
            Some(_) => self.choose_phala_id()?,
            None => self.find_contract(at).await?,
        }
        self.rewrite()?;
        let mut facts = Facts::default();
        if self.app.phala_kms_id.is_none() {
            self.observe_contract(at, &mut facts).await?;
        }
        facts.admission = admission::needed(
            self.site,
            self.app,
            self.cluster,
            self.id().unwrap_or_default(),
        )
        .await?;
        for &host in self.spec.nodes.keys() {
            facts.copies.insert(host, self.observe_copy(host)?);
        }
        if let Ok(address) = self.address() {
            self.compare_with_copies(&address, &mut facts).await?;
        }
        for cvm in self.journal.cvms.iter().filter(|it| it.is_deleted) {
            let is_asked = self.spec.nodes.values().any(|it| it.host == cvm.host);
            if is_asked
                && self
                    .provider
                    .find(cvm, self.id())
                    .is_ok_and(|it| it.is_some())
            {
                absent::warn_of_return(cvm);
            }
        }
        for cvm in self.journal.cvms.iter_mut().filter(|it| !it.is_deleted) {
            if self
                .spec
                .nodes
                .get(&cvm.node)
                .is_none_or(|it| it.host != cvm.host)
            {
                cvm.is_deleted = !self.provider.was_ordered(cvm)?;
                facts
                    .retired
                    .extend((!cvm.is_deleted).then(|| cvm.name.clone()));
            }
        }
        Ok(facts)
    }

    /// Whether this copy serves the planned version, with its jobs done and its health checks passing.
    pub(super) fn is_served_by(&self, status: &CopyStatus) -> bool {
        status.state == CopyState::Serving
            && status.compose_hash == self.release.hash.to_string()
            && status.services.unconfirmed.is_empty()
    }

    /// A host may run an earlier file than the journal says, and the clients' files may be missing.
    async fn compare_with_copies(&mut self, address: &AppAddress, facts: &mut Facts) -> Result<()> {
        let (statuses, hash) = (address.statuses().await, self.release.hash.to_string());
        for (host, copy) in facts.copies.iter_mut().filter(|it| *it.1 == Copy::Current) {
            if statuses
                .get(self.cvm(*host).name.as_str())
                .is_some_and(|it| it.as_ref().is_ok_and(|it| it.compose_hash != hash))
            {
                *copy = Copy::Outdated;
            }
        }
        let is_published =
            AppAddress::read(&self.folder.path).is_ok_and(|it| it.as_ref() == Some(address));
        let is_served = statuses.values().flatten().any(|it| self.is_served_by(it));
        facts.has_served = is_served
            && self.record().upgrade.is_none()
            && self.record().has_served
            && is_published
            && self.folder.read(copies::CA)?.is_some();
        Ok(())
    }

    /// Phala reserves no app id, so another application may take it until the first order.
    fn choose_phala_id(&mut self) -> Result<()> {
        if let Some(id) = self.id() {
            let names = self.provider.names_of(id)?;
            ensure!(
                names.is_empty()
                    || names
                        .iter()
                        .any(|it| it.starts_with(&format!("{}-", self.spec.name))),
                "another application in this Phala account has taken the app id {id}. Delete {} for a new one",
                self.folder.path.display()
            );
            return Ok(());
        }
        let taken = Vec::from_iter(
            journal::of_applications(self.site.folder)
                .into_values()
                .filter_map(|it| it.contract),
        );
        for (id, nonce) in self.provider.next_app_ids()? {
            let id = Some(id.parse::<synod_wire::Address>()?.to_string())
                .filter(|it| !taken.contains(it));
            if id.is_some() {
                (self.journal.contract, self.record().phala_nonce) = (id, Some(nonce));
                break;
            }
        }
        self.id().context("Phala offers no unused app id").map(drop)
    }

    /// A run may have ended between the deployment and its record. The address follows from the sender's nonce.
    async fn find_contract(&mut self, at: &Pinned<'_>) -> Result<()> {
        let sender = self.journal.deployer_or(self.site.owner)?;
        if let Some(first) = self.journal.first_nonce.filter(|_| self.id().is_none()) {
            for nonce in first..at.nonce(sender).await? {
                let address = created_address(sender, nonce);
                if !at.is_contract(address).await? {
                    continue;
                }
                match payer::connect(self.spec, self.site.roots, address).await {
                    Err(ChainError::NotOurContract { .. }) => continue,
                    other => drop(other?),
                }
                if at.kms_root(address).await?.to_string() == self.record().tag {
                    self.journal.contract = Some(address.to_string());
                    break;
                }
            }
        }
        if let Some(id) = self.id() {
            let chain = payer::connect(self.spec, self.site.roots, id).await?;
            let (found, owner) = (chain.owner().await?, self.site.owner);
            ensure!(
                found == owner,
                "its contract {id} belongs to {found}, but the key is that of {owner}"
            );
            self.chain = Some(chain);
        }
        Ok(())
    }

    async fn observe_contract(&mut self, at: &Pinned<'_>, facts: &mut Facts) -> Result<()> {
        let (needed, mut tcb) = (self.entries(), Some(Tcb::UpToDate));
        (facts.needs_contract, facts.needs_registration) =
            (self.id().is_none(), self.spec.kms_contract.is_some());
        facts.missing.clone_from(&needed);
        if let Some(id) = self.id() {
            if let Some(kms) = self.spec.kms_contract {
                facts.needs_registration = !at.kms_has_app(kms, id).await?;
            }
            let known = &needed | &self.journal.entries()?;
            for &entry in &known {
                if at.allowed_from(id, entry).await?.is_some() {
                    // An older copy of the folder may lack an entry, which the next change must still withdraw.
                    self.journal.remember(entry);
                    facts
                        .outdated
                        .extend((!facts.missing.remove(&entry)).then_some(entry));
                }
            }
            tcb = kms::tcb_rule(at, id, &known)
                .await?
                .or(tcb.filter(|_| !self.journal.has_relaxed_tcb));
        }
        facts.tcb = Some(self.tcb()).filter(|it| Some(*it) != tcb);
        Ok(())
    }

    fn observe_copy(&mut self, host: u64) -> Result<Copy> {
        let cvm = self.cvm(host).clone();
        let Some(vm) = self.provider.find(&cvm, self.id())? else {
            ensure!(self.provider.may_order(&cvm)?, Unreachable::unlisted(&cvm));
            return Ok(Copy::Missing);
        };
        // A CVM that has lost its disk has a new instance id.
        let instance_id = self
            .provider
            .instance_id(&vm)
            .map(|it| it.to_string())
            .or(cvm.url.clone());
        self.record().has_served &= instance_id == cvm.url;
        self.cvm(host).url = instance_id;
        Ok(
            match cvm.runs == Some(self.draft.fingerprint(&self.release, self.spec, host))
                && !self.spec.restarts(&cvm)
            {
                false => Copy::Outdated,
                true if vm.is_stopped() => Copy::Stopped,
                true => Copy::Current,
            },
        )
    }
}
