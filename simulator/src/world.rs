//! The simulated environment that guests run in: one KMS, one app and one attestation PKI.
//!
//! Everything is derived from the specification and is consistent: app keys chain to the printed KMS root, the key
//! provider's id matches the root of the TLS certificates, and the compose hash matches the compose file. The secrets
//! are worthless outside tests, but still have no `Debug`.

use crate::{
    authority::Authority,
    compose::{self, Compose, DEVELOPMENT_COMPOSE, Measured},
    epoch::Epoch,
    error::WorldError,
    hardware::{self, Collateral, CollateralSpec, Fault, Hardware, Part, PlatformSpec},
    host::HostVersion,
    image,
    keys::{self, KeyProvider, Link},
    pki,
    spec::{AppKeys, MrConfigId, WorldSpec},
    tcb_updates::{Channel, TcbUpdates},
};
use k256::ecdsa::{SigningKey, VerifyingKey};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

/// App root key and KMS link that all instances share.
struct Shared {
    root: SigningKey,
    link: Vec<u8>,
}

/// A simulated KMS, app and attestation PKI, from which guests boot.
pub struct World {
    kms_root: VerifyingKey,
    /// `None` if each instance has its own.
    app_keys: Option<Shared>,
    /// `None` if each instance has its own.
    app_ca: Option<Authority>,
    key_provider: KeyProvider,
    key_provider_info: String,
    mr_config_id: [u8; 48],
    pub(crate) hardware: Hardware,
    /// The root that verifiers are given. It is the root of `hardware`, except with the `ForeignRoot` fault.
    quote_root: Vec<u8>,
    pub(crate) fault: Option<Fault>,
    app_id: [u8; 20],
    os_image_hash: [u8; 32],
    compose: String,
    compose_hash: [u8; 32],
    settings: Compose,
    provider_id: Vec<u8>,
    /// `None` on a 0.5 host.
    pub(crate) measured_0_6: Option<Measured>,
    tcb_updates: Mutex<TcbUpdates>,
    seed: [u8; 32],
    pub(crate) epoch: Epoch,
    pub(crate) has_api_v1: bool,
    has_separate_processors: bool,
}

impl World {
    /// Builds a world with a KMS. The app id defaults to the first 20 bytes of the compose hash, as in dstack.
    pub fn new(
        seed: &[u8; 32],
        compose: String,
        app_id: Option<[u8; 20]>,
    ) -> Result<Self, WorldError> {
        Self::build(WorldSpec {
            compose,
            app_id,
            ..WorldSpec::new(*seed)
        })
    }

    /// Builds a world on dstack 0.5 hosts.
    pub fn build(spec: WorldSpec) -> Result<Self, WorldError> {
        Self::build_on(HostVersion::V0_5, spec)
    }

    /// Builds a world on hosts of this version. Keys, ids and the quote root do not depend on the version.
    ///
    /// A 0.6 host always uses MRCONFIGID version 3, whatever `spec.mr_config_id` says. If `spec.os_image_hash` is set,
    /// the host claims that image, and its image proof does not support the claim.
    pub fn build_on(host: HostVersion, spec: WorldSpec) -> Result<Self, WorldError> {
        Self::build_in(host, spec, Epoch::default())
    }

    /// Like [`Self::build_on`], for guests that boot after a rotation. Only keys derived by the KMS rotate.
    pub fn build_in(host: HostVersion, spec: WorldSpec, epoch: Epoch) -> Result<Self, WorldError> {
        let provider = spec.key_provider;
        let can_rotate = provider == KeyProvider::Kms && spec.app_keys.is_none();
        let epoch = if can_rotate { epoch } else { Epoch::default() };
        let kms_seed = epoch.kms_seed(&spec.seed);
        let (compose, settings) = read_compose(spec.compose, provider)?;
        let compose_hash: [u8; 32] = Sha256::digest(compose.as_bytes()).into();
        let app_id = spec.app_id.unwrap_or_else(|| first_20(&compose_hash));
        let (kms_root, mut app_keys) = app_keys(&kms_seed, provider, &app_id, spec.app_keys)?;
        if epoch.app > 0 {
            let rotated = epoch.app_keys(&spec.seed, &app_id);
            let (root, link) = rotated.ok_or(WorldError::AppRoot)?;
            app_keys = Some(Shared { root, link });
        }
        let app_ca = match (&spec.app_ca, provider) {
            (Some(given), _) => Some(Authority::given(given)?),
            (None, KeyProvider::Kms) => Some(Authority::of_kms(&kms_seed, &app_id)?),
            (None, KeyProvider::Local | KeyProvider::Tpm | KeyProvider::None) => None,
        };
        let (hardware, quote_root) = hardware(&spec.seed, spec.fault)?;
        let provider_id = provider_id(&spec.seed, provider, app_ca.as_ref());
        let (measured_0_6, image_hash) = match host {
            HostVersion::V0_5 => (None, no_image()),
            HostVersion::V0_6 => (Some(Measured::parse(&compose)?), image::hash()),
        };
        Ok(Self {
            key_provider: provider,
            key_provider_info: format!(
                r#"{{"name":"{}","id":"{}"}}"#,
                match provider {
                    KeyProvider::Local => "local-sgx",
                    KeyProvider::Kms => "kms",
                    KeyProvider::Tpm => "tpm",
                    KeyProvider::None => "none",
                },
                hex::encode(&provider_id)
            ),
            mr_config_id: match spec.mr_config_id {
                MrConfigId::V1 => hardware::mr_config_id(&compose_hash),
                MrConfigId::V2 => {
                    hardware::mr_config_id_v2(&compose_hash, &app_id, provider, &provider_id)
                }
            },
            hardware,
            quote_root,
            fault: spec.fault,
            os_image_hash: spec.os_image_hash.unwrap_or(image_hash),
            kms_root,
            app_keys,
            app_ca,
            app_id,
            compose,
            compose_hash,
            settings,
            provider_id,
            measured_0_6,
            tcb_updates: Mutex::default(),
            seed: spec.seed,
            epoch,
            has_api_v1: true,
            has_separate_processors: false,
        })
    }

    /// Its agents answer `/v1/` with 404, as those of dstack 0.5 do.
    pub fn without_api_v1(mut self) -> Self {
        self.has_api_v1 = false;
        self
    }

    /// Each instance gets its own processor. Otherwise all share one.
    pub fn with_separate_processors(mut self) -> Self {
        self.has_separate_processors = true;
        self
    }

    /// The processor of the instance with this seed, as a policy's `ppid_hashes` lists it.
    pub fn ppid_hash(&self, instance_seed: &[u8; 32]) -> [u8; 32] {
        let own = self.own_ppid(instance_seed);
        let ppid = own.or(self.hardware.platform().ppid);
        Sha256::digest(ppid.unwrap_or_else(|| keys::ppid(&self.seed))).into()
    }

    fn own_ppid(&self, instance_seed: &[u8; 32]) -> Option<[u8; 16]> {
        let is_own = self.has_separate_processors;
        is_own.then(|| keys::ppid(instance_seed))
    }

    /// `None` if the instance runs on the shared processor.
    pub(crate) fn own_processor(&self, instance_seed: &[u8; 32]) -> Option<Hardware> {
        let ppid = self.own_ppid(instance_seed)?;
        let processor = self.hardware.with_ppid(ppid);
        Some(processor.expect("only the PPID differs from certificates that were built before"))
    }

    /// The app root key and the KMS's link of an epoch before the current one.
    pub(crate) fn earlier_app_keys(&self, epoch: Epoch) -> Option<(SigningKey, Vec<u8>)> {
        let is_earlier = epoch.root <= self.epoch.root && epoch.app <= self.epoch.app;
        is_earlier.then(|| epoch.app_keys(&self.seed, &self.app_id))?
    }

    /// The dstack release that its hosts run.
    pub fn host_version(&self) -> HostVersion {
        match self.measured_0_6 {
            None => HostVersion::V0_5,
            Some(_) => HostVersion::V0_6,
        }
    }

    /// The app all instances belong to.
    pub fn app_id(&self) -> [u8; 20] {
        self.app_id
    }

    /// SHA-256 of the compose file.
    pub fn compose_hash(&self) -> [u8; 32] {
        self.compose_hash
    }

    /// The source of the app's keys.
    pub fn key_provider(&self) -> KeyProvider {
        self.key_provider
    }

    /// Ethereum address of the KMS root key, which the contract is configured to trust. Without a KMS, it is the
    /// address of an unused key.
    pub fn kms_root_address(&self) -> [u8; 20] {
        keys::address_of(&self.kms_root)
    }

    /// SEC1 compressed public key of the KMS root.
    pub fn kms_root_public(&self) -> [u8; 33] {
        keys::point(&self.kms_root)
    }

    /// The root CA of the certificates from `GetTlsKey`, as PEM. Worlds with one seed share it, whatever their app.
    /// `None` if each instance has its own CA.
    pub fn kms_root_certificate(&self) -> Option<&str> {
        self.app_ca.as_ref()?.root_certificate()
    }

    /// That root's public key as a DER SubjectPublicKeyInfo.
    pub fn kms_root_public_key_info(&self) -> Option<&[u8]> {
        self.app_ca.as_ref().map(Authority::root_public)
    }

    /// DER root certificate of the quotes. Not Intel's.
    pub fn quote_root(&self) -> &[u8] {
        &self.quote_root
    }

    /// SHA-256 of the quote root. A verifier configured with it accepts this world's evidence as simulated.
    pub fn root_certificate_sha256(&self) -> [u8; 32] {
        Sha256::digest(&self.quote_root).into()
    }

    /// Collateral for this world's quotes at `now` (Unix seconds), as `QuoteCollateralV3` JSON without a PCK chain.
    pub fn collateral(&self, now: u64) -> String {
        self.signed_collateral(now).to_json()
    }

    /// The standard collateral at `now`, as separate fields.
    pub fn signed_collateral(&self, now: u64) -> Collateral {
        self.collateral_of(Channel::Standard, now)
    }

    /// What the PCS serves for `update=early`. It equals the standard collateral unless a TCB update is pending.
    pub fn early_collateral(&self, now: u64) -> Collateral {
        self.collateral_of(Channel::Early, now)
    }

    /// Publishes a TCB level above this platform's in the early collateral, under the next evaluation number. There the
    /// platform is `OutOfDate`. `tcb_date` is the new level's date in Unix seconds. Each call adds one level.
    pub fn announce_tcb_update(&self, tcb_date: u64) {
        self.tcb_updates().announce(tcb_date);
    }

    /// Makes the announced levels part of the standard collateral from `at` on (Unix seconds; 0 means at once).
    pub fn roll_out_tcb_update(&self, at: u64) {
        self.tcb_updates().roll_out(at);
    }

    fn tcb_updates(&self) -> MutexGuard<'_, TcbUpdates> {
        self.tcb_updates
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn collateral_of(&self, channel: Channel, now: u64) -> Collateral {
        self.hardware
            .collateral(&self.collateral_spec(channel, now))
            .expect("every week, and each fault of one, ends after it begins")
    }

    /// `tcbEvaluationDataNumber` of that collateral.
    pub(crate) fn evaluation_number(&self, channel: Channel, now: u64) -> u32 {
        self.collateral_spec(channel, now)
            .tcb_info
            .evaluation_number
    }

    fn collateral_spec(&self, channel: Channel, now: u64) -> CollateralSpec {
        let mut spec = CollateralSpec::of_week(self.hardware.platform(), now);
        if let Some(fault) = self.fault {
            fault.in_collateral(&mut spec);
        }
        self.tcb_updates().apply(&mut spec, channel, now);
        spec
    }

    /// The simulated hardware, for signing custom quotes and collateral.
    pub fn hardware(&self) -> &Hardware {
        &self.hardware
    }

    /// The injected fault, if any.
    pub fn fault(&self) -> Option<Fault> {
        self.fault
    }

    /// The id of the instance with this seed, or `None` if the compose file sets `no_instance_id`. Without a key
    /// provider, an instance uses a random seed at each boot instead.
    pub fn instance_id(&self, instance_seed: &[u8; 32]) -> Option<[u8; 20]> {
        (!self.settings.no_instance_id).then(|| {
            let hash: [u8; 32] = Sha256::new()
                .chain_update(instance_seed)
                .chain_update(self.app_id)
                .finalize()
                .into();
            first_20(&hash)
        })
    }

    pub(crate) fn app_name(&self) -> String {
        format!("{} (SIMULATED)", self.settings.name)
    }

    pub(crate) fn compose(&self) -> &str {
        &self.compose
    }

    pub(crate) fn storage_fs(&self) -> &'static str {
        self.settings.storage_fs.unwrap_or_default().name()
    }

    pub(crate) fn key_provider_info(&self) -> &str {
        &self.key_provider_info
    }

    /// The app epoch, unless it is 0. A guest then measures it, and its host pins it.
    pub(crate) fn raised_app_epoch(&self) -> Option<u32> {
        (self.epoch.app > 0).then_some(self.epoch.app)
    }

    /// MRCONFIGID of the instance with this id, which is empty with `no_instance_id`.
    pub(crate) fn mr_config_id(&self, instance_id: &[u8]) -> [u8; 48] {
        let Some(measured) = &self.measured_0_6 else {
            return self.mr_config_id;
        };
        let bytes = |value: &[u8]| (!value.is_empty()).then(|| json!(hex::encode(value)));
        let scripts = measured.init_script_hashes.iter().map(hex::encode);
        let document: BTreeMap<&str, Value> = [
            ("app_epoch", self.raised_app_epoch().map(Value::from)),
            ("app_id", bytes(&self.app_id)),
            ("compose_hash", bytes(&self.compose_hash)),
            (
                "init_script_hashes",
                (measured.manifest_version >= 3).then(|| scripts.collect()),
            ),
            ("instance_id", bytes(instance_id)),
            ("key_provider", Some(json!(self.key_provider.to_string()))),
            ("key_provider_id", bytes(&self.provider_id)),
            ("version", Some(json!(3))),
        ]
        .into_iter()
        .filter_map(|(key, value)| Some((key, value?)))
        .collect();
        hardware::mr_config_id_v3(&json!(document).to_string())
    }

    /// The hash of the OS image, as a policy's `os_image_hashes` lists it. Only a 0.6 host can prove it.
    pub fn os_image_hash(&self) -> [u8; 32] {
        self.os_image_hash
    }

    pub(crate) fn app_keys(&self) -> Option<(&SigningKey, &[u8])> {
        self.app_keys
            .as_ref()
            .map(|shared| (&shared.root, &shared.link[..]))
    }

    /// The CA that all instances share; `None` if each has its own.
    pub(crate) fn app_ca(&self) -> Option<&Authority> {
        self.app_ca.as_ref()
    }
}

/// Builds the hardware that signs quotes, and the root certificate that verifiers are given.
fn hardware(seed: &[u8; 32], fault: Option<Fault>) -> Result<(Hardware, Vec<u8>), rcgen::Error> {
    let mut platform = PlatformSpec::default();
    if let Some(fault) = fault {
        fault.in_platform(&mut platform);
    }
    let made = Hardware::build(seed, platform)?;
    let root = made.root_der().to_vec();
    match fault.map(Fault::part) {
        Some(Part::Root) => Ok((
            Hardware::new(&keys::from_seed(seed, "foreign-root", 0))?,
            root,
        )),
        Some(Part::Platform(_) | Part::Collateral(_) | Part::Quote(_) | Part::Log(_)) | None => {
            Ok((made, root))
        }
    }
}

/// Returns the compose file as deployed, and its parsed settings.
fn read_compose(text: String, provider: KeyProvider) -> Result<(String, Compose), WorldError> {
    let text = if text == DEVELOPMENT_COMPOSE {
        compose::development(provider)
    } else {
        text
    };
    let settings = Compose::parse(&text)?;
    match settings.key_provider() {
        Some(named) if named != provider => Err(WorldError::KeyProvider {
            compose: named,
            world: provider,
        }),
        Some(_) | None => Ok((text, settings)),
    }
}

/// Returns the KMS root, and the app keys if all instances share them.
fn app_keys(
    seed: &[u8; 32],
    provider: KeyProvider,
    app_id: &[u8; 20],
    given: Option<AppKeys>,
) -> Result<(VerifyingKey, Option<Shared>), WorldError> {
    let kms_root = keys::secp256k1_from_seed(seed, "kms-root");
    let kms_public = *kms_root.verifying_key();
    let is_kms = provider == KeyProvider::Kms;
    let root = match &given {
        Some(given) => given.signing_key().ok_or(WorldError::AppRoot)?,
        None if is_kms => keys::app_root(&kms_root, app_id).ok_or(WorldError::AppRoot)?,
        None => return Ok((kms_public, None)),
    };
    let given_link = given.map(|given| given.link).unwrap_or_default();
    match (is_kms, given_link.is_empty()) {
        (true, true) => {
            let link = keys::link_app(&kms_root, app_id, &root).to_vec();
            Ok((kms_public, Some(Shared { root, link })))
        }
        (true, false) => {
            let signer = Link(&given_link)
                .signer(app_id, &root)
                .map_err(WorldError::Link)?;
            let link = given_link;
            Ok((signer, Some(Shared { root, link })))
        }
        (false, true) => Ok((kms_public, Some(Shared { root, link: vec![] }))),
        (false, false) => Err(WorldError::LinkWithoutKms(provider)),
    }
}

/// The key provider's id. For a KMS, it is the public key of its root certificate.
fn provider_id(seed: &[u8; 32], provider: KeyProvider, app_ca: Option<&Authority>) -> Vec<u8> {
    match provider {
        KeyProvider::Kms => {
            app_ca.map_or_else(Vec::new, |authority| authority.root_public().to_vec())
        }
        KeyProvider::Local => keys::from_seed(seed, "local-provider", 0).to_vec(),
        KeyProvider::Tpm => pki::spki(&keys::p256_from_seed(seed, "tpm-provider")),
        KeyProvider::None => Vec::new(),
    }
}

/// A placeholder hash that matches no image.
fn no_image() -> [u8; 32] {
    Sha256::digest(b"dstack-simulator: no image\n").into()
}

fn first_20(hash: &[u8; 32]) -> [u8; 20] {
    let mut id = [0; 20];
    id.copy_from_slice(hash.split_at(20).0);
    id
}

#[cfg(test)]
mod tests {
    use super::*;
    use k256::elliptic_curve::zeroize::Zeroizing;

    #[test]
    fn app_id_defaults_to_the_compose_hash_prefix() {
        let world = World::new(&[1; 32], DEVELOPMENT_COMPOSE.to_owned(), None).unwrap();
        assert_eq!(world.app_id(), world.compose_hash()[..20]);
        let given = World::new(&[1; 32], DEVELOPMENT_COMPOSE.to_owned(), Some([5; 20])).unwrap();
        assert_eq!(given.app_id(), [5; 20]);
        assert_eq!(given.kms_root_address(), world.kms_root_address());
    }

    #[test]
    fn compose_file_and_spec_must_agree_on_the_key_provider() {
        let spec = |text: &str, key_provider| WorldSpec {
            compose: text.to_owned(),
            key_provider,
            ..WorldSpec::new([1; 32])
        };
        let local = r#"{"key_provider":"local"}"#;
        assert!(matches!(
            World::build(spec(local, KeyProvider::Kms)),
            Err(WorldError::KeyProvider {
                compose: KeyProvider::Local,
                world: KeyProvider::Kms
            })
        ));
        assert!(World::build(spec(local, KeyProvider::Local)).is_ok());
        let development = World::build(spec(DEVELOPMENT_COMPOSE, KeyProvider::Tpm)).unwrap();
        assert!(development.compose().contains(r#""key_provider":"tpm""#));
    }

    fn given(
        root: [u8; 32],
        link: Vec<u8>,
        key_provider: KeyProvider,
    ) -> Result<World, WorldError> {
        let root = Zeroizing::new(root);
        World::build(WorldSpec {
            key_provider,
            app_keys: Some(AppKeys { root, link }),
            ..WorldSpec::new([1; 32])
        })
    }

    #[test]
    fn signer_of_a_supplied_link_becomes_the_kms_root() {
        let derived = World::new(&[2; 32], DEVELOPMENT_COMPOSE.to_owned(), None).unwrap();
        let (root, link) = derived.app_keys().unwrap();
        let taken = given(root.to_bytes().into(), link.to_vec(), KeyProvider::Kms).unwrap();
        assert_eq!(taken.kms_root_public(), derived.kms_root_public());
        assert_eq!(taken.kms_root_address(), derived.kms_root_address());

        let signed_here = given(root.to_bytes().into(), vec![], KeyProvider::Kms).unwrap();
        let own = World::new(&[1; 32], DEVELOPMENT_COMPOSE.to_owned(), None).unwrap();
        assert_eq!(signed_here.kms_root_public(), own.kms_root_public());
        assert_eq!(signed_here.app_keys().unwrap().1.len(), 65);
    }

    #[test]
    fn invalid_app_keys_are_rejected() {
        let derived = World::new(&[2; 32], DEVELOPMENT_COMPOSE.to_owned(), None).unwrap();
        let (root, link) = derived.app_keys().unwrap();
        let root: [u8; 32] = root.to_bytes().into();
        for break_it in [
            |link: &mut Vec<u8>| link.truncate(64),
            |link: &mut Vec<u8>| link[64] += 27,
            |link: &mut Vec<u8>| link[32..64].fill(0xFE), // a high s
            |link: &mut Vec<u8>| link[..32].fill(0),
        ] {
            let mut link = link.to_vec();
            break_it(&mut link);
            let refused = given(root, link, KeyProvider::Kms);
            assert!(matches!(refused, Err(WorldError::Link(_))));
        }
        assert!(matches!(
            given(root, link.to_vec(), KeyProvider::Local),
            Err(WorldError::LinkWithoutKms(KeyProvider::Local))
        ));
        assert!(matches!(
            given([0xFF; 32], vec![], KeyProvider::Kms),
            Err(WorldError::AppRoot)
        ));
    }

    #[test]
    fn kms_provider_id_is_its_root_certificate_key() {
        let world = World::new(&[1; 32], DEVELOPMENT_COMPOSE.to_owned(), None).unwrap();
        let root = hex::encode(world.app_ca().unwrap().root_public());
        assert_eq!(
            world.key_provider_info(),
            format!(r#"{{"name":"kms","id":"{root}"}}"#)
        );
    }
}
