//! One application of the deployment, and the checks that precede its plan.

use super::plan::Facts;
use super::release::Draft;
use super::site::Site;
use super::versions::Slot;
use crate::Published;
use crate::address::{self, AppAddress, CopyAddress};
use crate::file::{App, Spec};
use crate::journal::{self, Cvm, Folder, Journal};
use crate::provider::Provider;
use crate::release::Release;
use anyhow::{Context, Result, ensure};
use futures_util::TryStreamExt as _;
use rand_core::{OsRng, RngCore};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;
use synod_chain::{Chain, Wallet};
use synod_command::output::warn;
use synod_wire::Address;

/// Which version of an application to deploy.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Version {
    OfFile,
    /// The one before the last upgrade.
    Earlier,
}

pub(super) struct Application<'a> {
    pub site: &'a Site<'a>,
    pub app: &'a App,
    /// Its hosts take the place of the nodes.
    pub spec: &'a Spec,
    pub folder: &'a Folder,
    pub cluster: &'a Published,
    pub provider: Provider<'a>,
    pub journal: Journal,
    pub draft: Draft,
    pub version: Version,
    /// The key of this run, which signs requests to the copies if it may.
    pub wallet: Option<Arc<Wallet>>,
    /// With the provider's changes, after [`Self::rewrite`]. Its app id is zero until there is one.
    pub release: Release,
    /// `None` until the app contract exists.
    pub chain: Option<Chain>,
    /// By host, the challenges that its copy has shown while it was not ready. Each start of guard has a new one.
    pub challenges: BTreeMap<u64, BTreeSet<String>>,
    /// By host, when its copy was first seen to ask for an approval while another one served.
    pub overtaken_at: BTreeMap<u64, Instant>,
}

impl<'a> Application<'a> {
    pub(super) fn open(
        site: &'a Site<'a>,
        app: &'a App,
        spec: &'a Spec,
        folder: &'a Folder,
        cluster: &'a Published,
        version: Version,
    ) -> Result<Self> {
        let mut journal = Journal::load(folder)?;
        // The keys depend on the KMS, and the data on the keys and the cluster.
        let kms = spec
            .kms_contract
            .map_or("without a contract".to_owned(), |it| it.to_string());
        let identity = format!(
            "{} at {:?} under the KMS {kms}, on the cluster {}",
            spec.name,
            spec.provider,
            cluster.contract().unwrap_or_default()
        );
        ensure!(
            journal.contract.is_none() && journal.first_nonce.is_none()
                || journal.identity == identity,
            "{} holds another application: expected {}, found {identity}. Undo the change, or choose another name for a \
             new application with no data",
            folder.path.display(),
            journal.identity
        );
        journal.identity = identity;
        let mut tag = Address::default();
        OsRng.fill_bytes(&mut tag.0);
        let record = journal
            .application
            .get_or_insert_with(|| journal::Application {
                tag: tag.to_string(),
                ..Default::default()
            });
        let way_back = Slot::way_back(record);
        let draft = match version {
            Version::OfFile => Draft::new(site, app, spec, folder, cluster)?,
            Version::Earlier => Draft::earlier(site, app, folder, cluster, way_back)?,
        };
        Ok(Self {
            provider: Provider::open(spec, folder, &journal)?,
            release: draft.release.clone(),
            chain: None,
            version,
            wallet: None,
            challenges: BTreeMap::new(),
            overtaken_at: BTreeMap::new(),
            site,
            app,
            spec,
            folder,
            cluster,
            journal,
            draft,
        })
    }

    pub(super) fn record(&mut self) -> &mut journal::Application {
        self.journal.application.get_or_insert_default()
    }

    pub(super) fn id(&self) -> Option<Address> {
        self.journal.contract.as_ref()?.parse().ok()
    }

    pub(super) fn save(&self) -> Result<()> {
        self.journal.save(self.folder)
    }

    /// The record of the CVM that the file describes for this host.
    pub(super) fn cvm(&mut self, host: u64) -> &mut Cvm {
        let index = self
            .journal
            .assign(&self.spec.name, host, &self.spec.nodes[&host].host);
        &mut self.journal.cvms[index]
    }

    /// What the provider would run for this draft.
    pub(super) fn rewritten(&self, draft: &Draft) -> Result<Release> {
        self.provider.rewritten(Release {
            contract: self.id().unwrap_or_default(),
            phala_nonce: self
                .journal
                .application
                .as_ref()
                .and_then(|it| it.phala_nonce),
            ..draft.release.clone()
        })
    }

    /// Sets `release` to what the provider would run.
    pub(super) fn rewrite(&mut self) -> Result<()> {
        self.release = self.rewritten(&self.draft)?;
        Ok(())
    }

    /// Checks that the plan can work, before it pays for anything.
    pub(super) async fn check_plan(&mut self, facts: &Facts) -> Result<()> {
        if facts.changed_hosts().next().is_some() && self.spec.kms_contract.is_some() {
            crate::kms::check(self.spec, self.site.kms, &[], self.site.ground).await?;
        }
        self.check_guard_release(facts).await?;
        self.check_hosts(facts.changed_hosts())
    }

    /// Checks that these hosts can run the CVMs.
    pub(super) fn check_hosts(&mut self, hosts: impl Iterator<Item = u64>) -> Result<()> {
        let mut found = Vec::new();
        for host in hosts {
            let cvm = self.cvm(host).clone();
            found.push((host, self.provider.find(&cvm, self.id())?));
        }
        if !found.is_empty() {
            self.provider.check_hosts(&found)?;
        }
        match self.id().is_some() && found.iter().any(|it| it.1.is_none()) {
            true => self.provider.check_order(&self.release),
            false => Ok(()),
        }
    }

    /// Tests only new settings, because an outage of the bucket must not block a repair.
    pub(super) async fn test_bucket(&mut self) -> Result<()> {
        let Some(bucket) = &self.draft.bucket else {
            return Ok(());
        };
        let (location, settings) = (bucket.location.clone(), Some(bucket.fingerprint()));
        if self.site.options.plan_only
            || self
                .journal
                .application
                .as_ref()
                .is_some_and(|it| it.tested_bucket == settings)
        {
            return Ok(());
        }
        let probed = async { anyhow::Ok(bucket.open()?.probe(OsRng.next_u64()).await?) }.await;
        let refusal = probed.with_context(|| {
            format!("the bucket {location} does not work, so nothing was changed. Correct `bucket`, or the key's permissions (docs/applications/buckets.md)")
        })?;
        if let Some(why) = refusal {
            warn(&format!(
                "warning: garbage will pile up in the bucket {location}: {why}"
            ));
        }
        let url = location.to_string();
        let record = self
            .journal
            .application
            .as_ref()
            .filter(|it| it.has_ever_served);
        let earlier = record
            .and_then(|it| it.bucket_url.as_ref())
            .filter(|it| **it != url);
        let copies = self
            .app
            .guard
            .iter()
            .any(|it| it.starts_with("--from-bucket"));
        if let Some(earlier) = earlier.filter(|_| !copies) {
            let (store, folder) = (bucket.open()?, hex::encode(self.id().unwrap_or_default().0));
            ensure!(
                store.list(&folder).try_next().await?.is_some(),
                "the bucket {location} has none of the application's data, so no copy could start, and nothing was \
                 changed. Correct `bucket`, or first copy the folder {folder} from {earlier}"
            );
        }
        let record = self.record();
        (record.tested_bucket, record.bucket_url) = (settings, Some(url));
        Ok(())
    }

    /// Where its CVMs are. It keeps the roots of the last file, because a copy may still have a certificate of one.
    pub(super) fn address(&self) -> Result<AppAddress> {
        let last = AppAddress::read(&self.folder.path)
            .ok()
            .flatten()
            .unwrap_or_default();
        let mut address = AppAddress {
            app_id: self.id().context("it has no app id yet")?.to_string(),
            kms_roots: last.kms_roots,
            chain_id: self.spec.chain_id,
            tls_ports: self.draft.application.settings.tls.clone(),
            copies: Default::default(),
            given_up: last.given_up,
        };
        address
            .kms_roots
            .insert(self.site.kms_root(self.app).to_string());
        for cvm in self.journal.cvms.iter().filter(|it| !it.is_deleted) {
            let wanted = self
                .spec
                .nodes
                .get(&cvm.node)
                .filter(|it| it.host == cvm.host);
            let gateway = wanted
                .map(|it| &it.gateway)
                .or(last.copies.get(&cvm.name).map(|it| &it.gateway));
            let copy = gateway.map(|it| CopyAddress {
                gateway: it.clone(),
                instance_id: cvm.url.clone(),
            });
            address.copies.extend(copy.map(|it| (cvm.name.clone(), it)));
        }
        for cvm in self.journal.cvms.iter().filter(|it| it.is_deleted) {
            let booted = last
                .copies
                .get(&cvm.name)
                .filter(|it| it.instance_id.is_some());
            address
                .given_up
                .extend(booted.map(|it| (cvm.name.clone(), it.clone())));
        }
        Ok(address)
    }

    pub(super) fn write_address(&self, address: &AppAddress) -> Result<()> {
        self.folder.write(
            address::FILE,
            &(serde_json::to_string_pretty(address)? + "\n"),
        )
    }
}
