//! The directory beside the deployment file, and the record in it of what earlier runs have started.

use anyhow::{Context, Result};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{DirBuilder, File, Permissions, set_permissions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use synod_chain::pinned::Entry;
use synod_command::draft::Draft;
use synod_wire::Address;

const JOURNAL: &str = "state.json";
pub(super) const APPS: &str = "apps";

pub(super) struct Folder {
    pub path: PathBuf,
    /// The folder of the deployment file.
    pub base: PathBuf,
    /// The provider's CLI inherits the lock, so a run also waits for a call that a killed run has left behind.
    pub lock: File,
}

impl Folder {
    pub(super) fn open(path: PathBuf) -> Result<Self> {
        let lock = DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(path.join("work"))
            .and_then(|()| {
                File::options()
                    .read(true)
                    .append(true)
                    .create(true)
                    .open(path.join("work/lock"))
            });
        // The user may have created the directory, or copied it without its mode.
        let make_private =
            |lock| set_permissions(&path, Permissions::from_mode(0o700)).map(|()| lock);
        let lock = lock.and_then(make_private);
        let lock = lock.with_context(|| format!("cannot use directory {}", path.display()))?;
        if lock.try_lock().is_err() {
            synod_command::output::warn(
                "Waiting for another `synod deploy`, or for its call to the provider.",
            );
            lock.lock()?;
        }
        let base = path.with_file_name("");
        let folder = Self { path, base, lock };
        // The directory holds the API token and the RPC keys.
        if folder.read(".gitignore")?.is_none() {
            folder.write(".gitignore", "*\n")?;
        }
        Ok(folder)
    }

    /// The folder of one application, which has a journal of its own.
    pub(super) fn of_application(&self, name: &str) -> Result<Self> {
        let (folder, base) = (
            Self::open(self.path.join(APPS).join(name))?,
            self.base.clone(),
        );
        Ok(Self { base, ..folder })
    }

    pub(super) fn read(&self, name: &str) -> Result<Option<String>> {
        let path = self.path.join(name);
        let failed = || format!("cannot read {}", path.display());
        match std::fs::read(&path) {
            Err(why) if why.kind() == ErrorKind::NotFound => Ok(None),
            bytes => synod_input::text(&bytes.with_context(failed)?)
                .map(Some)
                .with_context(failed),
        }
    }

    pub(super) fn write(&self, name: &str, text: &str) -> Result<()> {
        let path = self.path.join(name);
        let write = || {
            let mut draft = Draft::create(&path)?;
            draft.file.write_all(text.as_bytes())?;
            draft.commit(&path).map(drop)
        };
        write().with_context(|| format!("cannot write {}", path.display()))
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Journal {
    /// The name, chain and owner, which never change.
    pub identity: String,
    /// The account that deploys the contracts in place of a Safe.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deployer: Option<String>,
    /// The lowest nonce of the owner, or of `deployer`, that may have deployed one of the contracts.
    pub first_nonce: Option<u64>,
    /// The nonce of the last transaction that may have been signed.
    pub signed_nonce: Option<u64>,
    pub contract: Option<String>,
    pub anchor: Option<String>,
    /// What the file has ever needed the contract to allow. This command removes nothing else from its lists.
    composes: BTreeSet<String>,
    images: BTreeSet<String>,
    devices: BTreeSet<String>,
    /// Those of them that no CVM was given since.
    unused: BTreeSet<String>,
    pub kms_contract: Option<String>,
    /// Releases up to 0.6.0 stored this and the next field.
    #[serde(default, skip_serializing, rename = "kms_keys")]
    _kms_keys: IgnoredAny,
    #[serde(default, skip_serializing, rename = "records_credentials")]
    _records_credentials: IgnoredAny,
    pub cvms: Vec<Cvm>,
    /// What the nodes ran when all of them last served.
    pub served: Option<Served>,
    /// The quotas have passed the sizing rule once, so they must pass it from now on.
    #[serde(default)]
    pub fits_its_cvms: bool,
    /// A transaction may have let the KMS release keys at any TCB status.
    #[serde(default)]
    pub has_relaxed_tcb: bool,
    /// Set while `guard.flags` names a policy that follows the contract.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub following: Option<Following>,
    /// The policies that were handed out need strict signers.
    #[serde(default)]
    pub survives_compromised_node: bool,
    /// The default `min_evaluation_number` of the clients' policies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub evaluation_number: Option<u32>,
    /// Set while the cluster changes its quotas by signed request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quotas: Option<QuotaRecord>,
    /// Whether each application that the owner has decided about is admitted for the default KMS, as a leader last showed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub apps: BTreeMap<String, bool>,
    /// The hash of the variables' secret that a CVM was last given.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_hash: Option<String>,
    /// The hashes of other operators' secrets at that time.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub operator_hashes: Vec<String>,
    /// A secret was added or withdrawn, and the owner has not seen the etcd users since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_review: bool,
    /// The quotas in bytes, as a leader last showed them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quota_bytes: Option<[u64; 3]>,
    /// Set in the journal of an application, whose app id is `contract`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub application: Option<Application>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Application {
    /// A random address in the app contract, by which a later run tells it from other contracts of the owner.
    pub tag: String,
    /// The number from which Phala's default KMS has derived the app id.
    pub phala_nonce: Option<u64>,
    /// The hash of the bucket's settings, once they have passed their test.
    pub tested_bucket: Option<String>,
    /// The address of that bucket.
    pub bucket_url: Option<String>,
    /// Whether it has served since its last change.
    pub has_served: bool,
    pub has_ever_served: bool,
    /// Whether its CVMs were stopped because it had left the file.
    pub is_removed: bool,
    /// The compose hash of the version that last served.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub served_hash: Option<String>,
    /// Set from the start of an upgrade until a version serves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<Upgrade>,
}

/// A change of an application's version that has not succeeded yet.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Upgrade {
    /// The services that had failed already. They do not count against the new version, unless they are jobs or have a
    /// health check.
    pub failed: Vec<String>,
    /// The owner has rejected the version that last served, so the way back is the one before that.
    #[serde(default)]
    pub rejects_served: bool,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct QuotaRecord {
    /// The quota lines that the compose file keeps.
    pub compose: BTreeMap<String, serde_json::Value>,
    /// The quotas that the deployment file has named since the last request.
    pub named: BTreeSet<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Following {
    pub delay_s: u32,
    pub from_block: u64,
    /// These two bound every such policy that an application may still have.
    pub longest_delay_s: u32,
    pub first_block: u64,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Served {
    pub kms_id: String,
    pub delay_s: u32,
    pub tcb_grace_s: Option<u64>,
    /// Of every node. The simulator's are empty.
    pub gateways: BTreeMap<u64, String>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Cvm {
    pub name: String,
    pub node: u64,
    pub host: String,
    /// Set once the provider has listed the CVM with an instance id. For an application, it is that id.
    pub url: Option<String>,
    /// The fingerprint of what it runs. `None` during an update.
    pub runs: Option<String>,
    /// After a boot, until the node has caught up: the token's incarnation before that boot.
    pub booted_after: Option<u64>,
    /// Each wallet and instance id that may have been adopted.
    pub identities: BTreeSet<(String, String)>,
    pub is_adopted: bool,
    pub is_deleted: bool,
}

impl Journal {
    pub(super) fn load(folder: &Folder) -> Result<Self> {
        Self::read(folder, JOURNAL)
    }

    fn read(folder: &Folder, name: &str) -> Result<Self> {
        let journal = folder
            .read(name)?
            .map(|text| serde_json::from_str(&text))
            .transpose();
        let damaged = || {
            format!(
                "{} is damaged. Restore it from a copy",
                folder.path.join(name).display()
            )
        };
        Ok(journal.with_context(damaged)?.unwrap_or_default())
    }

    pub(super) fn save(&self, folder: &Folder) -> Result<()> {
        folder.write(JOURNAL, &serde_json::to_string_pretty(self)?)
    }

    /// A restore brings back the applications and quotas of its backup.
    pub(super) fn forget_decisions(&mut self) {
        (self.apps, self.quota_bytes) = Default::default();
    }

    /// The cluster and its applications pay from one account, so each may replace another's stuck transaction.
    pub(super) fn share_signed_nonce(&mut self, deployment: &Folder) {
        let all = of_applications(deployment)
            .into_values()
            .chain(Self::load(deployment).ok());
        let own = all
            .filter(|it| it.deployer == self.deployer)
            .map(|it| it.signed_nonce);
        self.signed_nonce = own.fold(self.signed_nonce, Option::max);
    }

    pub(super) fn deployer_or(&self, owner: Address) -> Result<Address> {
        Ok(self.deployer.as_deref().map_or(Ok(owner), str::parse)?)
    }

    /// The index of the node's CVM on this host.
    pub(super) fn find(&self, node: u64, host: &str) -> Option<usize> {
        self.cvms
            .iter()
            .position(|it| it.node == node && it.host == host && !it.is_deleted)
    }

    /// Adds a record unless there is one. No name is used twice.
    pub(super) fn assign(&mut self, cluster: &str, node: u64, host: &str) -> usize {
        self.find(node, host).unwrap_or_else(|| {
            let name = match self.cvms.iter().filter(|it| it.node == node).count() {
                0 => format!("{cluster}-{node}"),
                earlier => format!("{cluster}-{node}-r{earlier}"),
            };
            self.cvms.push(Cvm {
                name,
                node,
                host: host.to_owned(),
                ..Cvm::default()
            });
            self.cvms.len() - 1
        })
    }

    pub(super) fn mark_used(&mut self, entries: &BTreeSet<Entry>) {
        for entry in entries {
            self.unused.remove(&hash_of(*entry));
        }
    }

    pub(super) fn is_unused(&self, entry: Entry) -> bool {
        self.unused.contains(&hash_of(entry))
    }

    /// Whether a CVM was ever given this entry.
    pub(super) fn has_used(&self, entry: Entry) -> bool {
        let list = match entry {
            Entry::Compose(_) => &self.composes,
            Entry::Image(_) => &self.images,
            Entry::Device(_) => &self.devices,
        };
        list.contains(&hash_of(entry)) && !self.is_unused(entry)
    }

    pub(super) fn remember(&mut self, entry: Entry) {
        self.unused.insert(hash_of(entry));
        match entry {
            Entry::Compose(hash) => self.composes.insert(hash.to_string()),
            Entry::Image(hash) => self.images.insert(hash.to_string()),
            Entry::Device(hash) => self.devices.insert(hash.to_string()),
        };
    }

    pub(super) fn entries(&self) -> Result<BTreeSet<Entry>> {
        let composes = self
            .composes
            .iter()
            .map(|it| it.parse().map(Entry::Compose));
        let images = self.images.iter().map(|it| it.parse().map(Entry::Image));
        let devices = self.devices.iter().map(|it| it.parse().map(Entry::Device));
        Ok(composes
            .chain(images)
            .chain(devices)
            .collect::<Result<_, _>>()?)
    }
}

/// The journal of each application that has ever been in the file, by name. It leaves out a damaged one, which only that
/// application's own plan may fail for.
pub(super) fn of_applications(folder: &Folder) -> BTreeMap<String, Journal> {
    let entries = std::fs::read_dir(folder.path.join(APPS))
        .into_iter()
        .flatten()
        .flatten();
    let names = entries.map(|it| it.file_name().to_string_lossy().into_owned());
    let read = |name: &str| Journal::read(folder, &format!("{APPS}/{name}/{JOURNAL}")).ok();
    names
        .filter_map(|name| Some((name.clone(), read(&name)?)))
        .collect()
}

/// Whether this application of the deployment in `dir` was stopped because it had left the file.
pub(super) fn is_removed(dir: &Path, name: &str) -> bool {
    let bytes = std::fs::read(dir.join(APPS).join(name).join(JOURNAL)).unwrap_or_default();
    let journal = serde_json::from_slice::<Journal>(&bytes);
    journal.is_ok_and(|it| it.application.is_some_and(|it| it.is_removed))
}

/// An entry of `Journal::apps`. The applications of a further KMS do not belong in the deployment file.
pub(super) fn app_record(decision: synod_api::types::AppDecision) -> (String, bool) {
    let is_default = decision.kms.is_none_or(|it| it == "default");
    (decision.app, decision.admitted && is_default)
}

fn hash_of(entry: Entry) -> String {
    let (Entry::Compose(hash) | Entry::Image(hash) | Entry::Device(hash)) = entry;
    hash.to_string()
}
