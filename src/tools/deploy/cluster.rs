//! One deployment, and the reads that find out how much of it exists.

use super::file::{NODES_MAX, Spec};
use super::journal::{Cvm, Folder, Journal};
use super::manifest::{self, Format};
use super::plan::{Facts, NodeFacts, Root, hardware};
use super::provider::{COMPOSE_JSON, COMPOSE_YAML, Provider, Unreachable};
use super::release::{self, Kms, Release};
use super::{absent, kms, nodes, quotas};
use anyhow::{Context, Result, ensure};
use std::collections::BTreeSet;
use synod_api::types::{Apps, Status};
use synod_chain::anchor::{AnchorContract, AnchorError};
use synod_chain::operator::{self, Access};
use synod_chain::pinned::{Entry, Pinned, created_address};
use synod_chain::{Chain, ChainError, Roots};
use synod_wire::{Address, Token};

pub(super) struct Cluster<'a> {
    pub spec: &'a Spec,
    pub folder: &'a Folder,
    pub provider: Provider<'a>,
    pub journal: Journal,
    pub roots: Roots,
    pub owner: Address,
    pub kms: Kms,
    pub api_token: String,
    /// `None` until the membership contract exists.
    pub chain: Option<Chain>,
    /// `None` until the anchor contract exists.
    pub release: Option<Release>,
}

impl Cluster<'_> {
    pub(super) fn chain(&self) -> Result<Chain> {
        self.chain
            .clone()
            .context("the membership contract is not deployed")
    }

    pub(super) fn release(&self) -> Result<&Release> {
        self.release
            .as_ref()
            .context("the anchor contract is not deployed")
    }

    pub(super) fn app(&self) -> Option<Address> {
        self.chain.as_ref().map(|it| it.domain().contract)
    }

    /// The record of the CVM that the file describes for this node.
    pub(super) fn cvm(&mut self, node: u64) -> &mut Cvm {
        let index = self
            .journal
            .assign(&self.spec.name, node, &self.spec.nodes[&node].host);
        &mut self.journal.cvms[index]
    }

    pub(super) fn token_name(&self, node: u64) -> String {
        format!("{}-{node}", self.spec.name)
    }

    /// What the contract has to allow.
    pub(super) fn entries(&self) -> BTreeSet<Entry> {
        let compose = self.release.iter().map(|it| Entry::Compose(it.hash));
        compose.chain(hardware(self.spec)).collect()
    }

    pub(super) fn save(&self) -> Result<()> {
        self.journal.save(self.folder)
    }

    pub(super) async fn connect(&self, contract: Address) -> Result<Chain, ChainError> {
        super::payer::connect(self.spec, &self.roots, contract).await
    }

    pub(super) async fn set_release(&mut self, at: &Pinned<'_>, anchor: Address) -> Result<()> {
        let spec = &quotas::measured(self.spec, &self.journal);
        let contract = self.chain()?.domain().contract;
        let build = |format| Release::new(spec, format, &self.kms, contract, anchor);
        let (released, draft) = (build(Format::Release030), build(Format::Current));
        let image = Entry::Image(spec.os_image_hash);
        let guest_knows_os_version =
            self.journal.cvms.iter().any(|it| it.url.is_some()) && self.journal.has_used(image);
        let has_upgraded = draft
            .as_ref()
            .is_ok_and(|it| self.journal.has_used(Entry::Compose(it.hash)));
        // An unchanged cluster of release 0.3.0 keeps its compose file, so that updating `synod` restarts no node.
        if let Ok(released) = released
            && guest_knows_os_version
            && !has_upgraded
            && !self.is_changing_image(at, contract).await?
            && at
                .allowed_from(contract, Entry::Compose(released.hash))
                .await?
                .is_some()
        {
            self.release = Some(released);
            return Ok(());
        }
        release::check_compose_keys(spec)?;
        let draft = draft?;
        let known_warnings = draft.warnings.clone();
        let release = self.provider.rewritten(draft)?;
        ensure!(
            guest_knows_os_version
                || !manifest::has_os_version(&serde_json::from_str(&release.json)?),
            "the CVMs' compose file has requirements.os_version, with which a newer guest does not boot, and Phala's \
             CLI cannot remove it. Delete CVMs that have never run a node. A running cluster must keep its \
             `os-image`, or move its data to a new one (docs/store/move.md)"
        );
        for warning in release
            .warnings
            .iter()
            .filter(|it| !known_warnings.contains(it))
        {
            synod_command::output::warn(&format!("warning: in Phala's compose file: {warning}"));
        }
        self.release = Some(release);
        Ok(())
    }

    /// Whether an upgrade to another OS image is unfinished. The new guest may be unable to boot.
    async fn is_changing_image(&self, at: &Pinned<'_>, contract: Address) -> Result<bool> {
        for entry in self.journal.entries()? {
            if matches!(entry, Entry::Image(hash) if hash != self.spec.os_image_hash)
                && self.journal.has_used(entry)
                && at.allowed_from(contract, entry).await?.is_some()
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub(super) fn write_compose(&self) -> Result<()> {
        if let Some(release) = &self.release {
            self.folder.write(COMPOSE_YAML, &release.yaml)?;
            self.folder.write(COMPOSE_JSON, &release.json)?;
        }
        Ok(())
    }

    fn has_other_kms(&self) -> bool {
        self.journal.kms_contract != self.spec.kms_contract.map(|it| it.to_string())
    }

    pub(super) async fn observe_quotas(&mut self) -> Result<()> {
        let leader = nodes::leader(self.folder, &self.journal).await.ok();
        quotas::observe(self.spec, self.folder, &mut self.journal, leader.as_ref()).await
    }

    pub(super) async fn observe(&mut self, at: &Pinned<'_>) -> Result<Facts> {
        let leader = nodes::leader(self.folder, &self.journal).await.ok();
        quotas::observe(self.spec, self.folder, &mut self.journal, leader.as_ref()).await?;
        self.find_contracts(at).await?;
        let served = self.journal.served.as_ref();
        let mut facts = Facts {
            has_contract: self.chain.is_some(),
            has_anchor: self.release.is_some(),
            served_delay_s: served.map(|it| it.delay_s),
            served_grace_s: served.and_then(|it| it.tcb_grace_s),
            kms_changed: served.is_some_and(|it| it.kms_id != hex::encode(&self.kms.id)),
            has_other_kms: self.has_other_kms(),
            served_gateways: served.map(|it| it.gateways.clone()).unwrap_or_default(),
            quota_changes: quotas::changes(self.spec, &self.journal, self.journal.quota_bytes),
            has_leader: leader.is_some(),
            levels: nodes::levels(leader.as_ref()).await,
            ..Facts::default()
        };
        let mut tokens = Vec::new();
        if let Some(chain) = &self.chain {
            self.observe_contract(chain, at, &mut facts).await?;
            tokens = operator::tokens(chain).await?;
        }
        // An older copy of the directory may lack an entry that the nodes run. The next upgrade must still remove it.
        let unrecorded = &facts.allowed - &self.journal.entries()?;
        unrecorded.iter().for_each(|it| self.journal.remember(*it));
        self.journal.mark_used(&unrecorded);
        // Two deployments that wait for one cold wallet expect their contracts at the same address.
        ensure!(
            tokens
                .iter()
                .all(|it| it.token.0 != 1 || it.name == self.token_name(1)),
            "another deployment has minted this contract's first token. Move {} away to get a contract of its own",
            self.folder.path.display()
        );
        for &node in self.spec.nodes.keys() {
            let token = tokens.iter().find(|it| it.token.0 == node);
            ensure!(
                token.is_some() || node > facts.minted,
                "token {node} is revoked. Remove [node.{node}] from the file"
            );
            facts
                .nodes
                .insert(node, self.observe_node(at, node, token).await?);
        }
        facts.retired = self.retired(&tokens)?;
        if let Some(leader) = leader
            && let Ok(Apps { apps, .. }) = leader.get("/apps").await
        {
            self.journal.apps = apps.into_iter().map(super::journal::app_record).collect();
        }
        let decided = self.journal.apps.keys();
        facts.decided_apps = decided.filter_map(|it| it.parse().ok()).collect();
        Ok(facts)
    }

    /// A run may have ended between a deployment and its record. The address follows from the owner's nonce.
    async fn find_contracts(&mut self, at: &Pinned<'_>) -> Result<()> {
        if let Some(contract) = &self.journal.contract {
            self.chain = Some(self.connect(contract.parse()?).await?);
        }
        let deployer = self.journal.deployer_or(self.owner)?;
        let next = at.nonce(deployer).await?;
        for nonce in self.journal.first_nonce.unwrap_or(next)..next {
            let address = created_address(deployer, nonce);
            if self.journal.anchor.is_none() && at.is_contract(address).await? {
                self.recognise(address).await?;
            }
        }
        if let Some(anchor) = &self.journal.anchor {
            let anchor = AnchorContract::connect(&self.chain()?, anchor.parse()?).await?;
            self.set_release(at, anchor.address()).await?;
        }
        Ok(())
    }

    /// The owner may have used the nonce for something else, even for another cluster.
    async fn recognise(&mut self, address: Address) -> Result<()> {
        if let Some(chain) = &self.chain {
            match AnchorContract::connect(chain, address).await {
                Err(
                    AnchorError::NotAnchorContract { .. } | AnchorError::OtherMembership { .. },
                ) => {}
                anchor => self.journal.anchor = Some(anchor?.address().to_string()),
            }
            return Ok(());
        }
        let chain = match self.connect(address).await {
            Err(ChainError::NotOurContract { .. }) => return Ok(()),
            chain => chain?,
        };
        // This deployment mints only after it has recorded the address. An app contract has room for only one token.
        let rules = operator::rules(&chain).await?;
        if operator::tokens(&chain).await?.is_empty()
            && (rules.owner, rules.max_nodes) == (self.owner, NODES_MAX)
        {
            (self.journal.contract, self.chain) = (Some(address.to_string()), Some(chain));
        }
        Ok(())
    }

    /// Whatever decides on a transaction is read at the pinned block.
    async fn observe_contract(
        &self,
        chain: &Chain,
        at: &Pinned<'_>,
        facts: &mut Facts,
    ) -> Result<()> {
        let (contract, rules) = (chain.domain().contract, operator::rules(chain).await?);
        ensure!(
            rules.owner == self.owner,
            "the contract belongs to {}, but the key is that of {}",
            rules.owner,
            self.owner
        );
        facts.founders = rules.founders;
        facts.has_data = chain.view().await?.term.0 > 0;
        facts.minted = at.minted(contract).await?;
        facts.delay_s = chain
            .upgrade_delay(at.block())
            .await?
            .map_or(0, |it| it.delay_s);
        if let Some(kms) = self.spec.kms_contract {
            facts.is_registered = at.kms_has_app(kms, contract).await?;
        }
        if at.kms_root(contract).await? != self.kms.root {
            let is_proposed = at.is_proposed(contract, self.owner, self.kms.root).await?;
            facts.root = if is_proposed {
                Root::Proposed
            } else {
                Root::Unknown
            };
        }
        let needed = self.entries();
        let known = &needed | &self.journal.entries()?;
        if self.spec.kms_contract.is_some() {
            let rule = kms::tcb_rule(at, contract, &known).await?;
            facts.tcb = rule.unwrap_or_default();
            facts.tcb_is_unknown = rule.is_none() && self.journal.has_relaxed_tcb;
        }
        for entry in known {
            if at.allowed_from(contract, entry).await?.is_some() {
                let list = if needed.contains(&entry) {
                    &mut facts.allowed
                } else if self.journal.is_unused(entry) {
                    &mut facts.withdrawn
                } else {
                    &mut facts.outdated
                };
                list.insert(entry);
            }
        }
        facts.allows_compose = facts
            .allowed
            .iter()
            .any(|it| matches!(it, Entry::Compose(_)));
        Ok(())
    }

    async fn observe_node(
        &mut self,
        at: &Pinned<'_>,
        node: u64,
        token: Option<&Access>,
    ) -> Result<NodeFacts> {
        let cvm = self.cvm(node).clone();
        let (vm, name) = (self.provider.find(&cvm, self.app())?, &cvm.name);
        ensure!(
            vm.is_some() || self.provider.may_order(&cvm)?,
            Unreachable::unlisted(&cvm)
        );
        let has_run = token.is_some_and(|it| it.incarnation.0 > 0);
        let has_sibling = self
            .journal
            .cvms
            .iter()
            .any(|it| it.node == node && it.name != *name);
        ensure!(
            !has_run || has_sibling || vm.is_some(),
            "token {node} belongs to a node that this deployment did not create. Give [node.{node}] a new number"
        );
        let url = vm.as_ref().and_then(|vm| self.provider.url(&cvm, vm));
        let (status, is_demoted) = nodes::status_and_demotion(self.folder, url.as_deref())
            .await?
            .unzip();
        let is_in = |phase: &str| status.as_ref().is_some_and(|it| it.phase == phase);
        let wanted = self
            .release
            .as_ref()
            .map(|it| it.fingerprint(self.spec, node, &self.api_token));
        let has_left = match &status {
            Some(status) => self.has_left(at, node, status).await?,
            None => false,
        };
        let is_member =
            token.is_some_and(|it| it.active) && !is_in("waiting_for_adoption") && !has_left;
        let is_current = vm.is_some() && cvm.runs == wanted && !self.spec.restarts(&cvm);
        let identity = status
            .iter()
            .map(|it| (it.wallet_address.clone(), it.instance_id.clone()));
        let identity = Vec::from_iter(
            identity.filter(|(wallet, instance)| !wallet.is_empty() && !instance.is_empty()),
        );
        let mut wallet = None;
        if !has_left && self.has_adoption(at, node, &identity).await? {
            let address = identity[0].0.parse()?;
            wallet = Some((address, at.balance_wei(address).await?));
        }
        Ok(NodeFacts {
            is_funded: is_current && wallet.is_some(),
            wallet,
            exists: vm.is_some(),
            is_stopped: vm.as_ref().is_some_and(|it| it.is_stopped()),
            is_current,
            is_adopted: cvm.is_adopted && is_member,
            is_deactivated: has_left
                || cvm.is_adopted
                    && !is_member
                    && !self.has_adoption(at, node, &cvm.identities).await?,
            is_demoted: is_demoted == Some(true),
            is_booting: cvm.booted_after.is_some(),
            is_replacement: has_run && has_sibling && !cvm.is_adopted,
            lacks_log: vm.is_none() || status.as_ref().is_some_and(|it| nodes::lacks_log(it, &cvm)),
            serves: is_in("serving"),
            lacks_chain: status.as_ref().is_some_and(|it| !it.chain.reachable),
            leads: status.as_ref().is_some_and(|it| it.is_leader),
        })
    }

    /// Whether the node has left, and has not been adopted again. The contract still shows its earlier adoption.
    pub(super) async fn has_left(
        &self,
        at: &Pinned<'_>,
        node: u64,
        status: &Status,
    ) -> Result<bool> {
        let Some(seen) = nodes::left_at_adoption(status) else {
            return Ok(false);
        };
        Ok(at
            .adoption_number(self.release()?.contract, Token(node))
            .await?
            <= seen)
    }

    /// An adoption outlasts an expiry and a rotation. Only an owner ends it.
    async fn has_adoption(
        &self,
        at: &Pinned<'_>,
        node: u64,
        identities: impl IntoIterator<Item = &(String, String)>,
    ) -> Result<bool> {
        for (wallet, instance) in identities {
            let (contract, token) = (self.release()?.contract, Token(node));
            if at
                .is_adopted(contract, token, wallet.parse()?, instance.parse()?)
                .await?
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn retired(&self, tokens: &[Access]) -> Result<Vec<String>> {
        let mut names = Vec::new();
        for cvm in &self.journal.cvms {
            let (node, wanted) = (cvm.node, self.spec.nodes.get(&cvm.node));
            ensure!(
                cvm.is_deleted
                    || wanted.is_some()
                    || !tokens.iter().any(|it| it.token.0 == node && it.active),
                "node {node} is a member, but the file lacks it. Restore [node.{node}], or first end its membership \
                 with `synod leave --refund` or `synod contract deactivate`"
            );
            let is_retired = match (cvm.is_deleted, wanted.is_some_and(|it| it.host == cvm.host)) {
                (false, false) => self.provider.was_ordered(cvm)?,
                (true, true) if self.provider.find(cvm, self.app())?.is_none() => false,
                // An order that the owner gave up was carried out after all. It was never adopted, so it has no data.
                (true, true) if cvm.url.is_none() => true,
                (true, true) => {
                    absent::warn_of_return(cvm);
                    false
                }
                (false, true) | (true, false) => false,
            };
            names.extend(is_retired.then(|| cvm.name.clone()));
        }
        Ok(names)
    }
}
