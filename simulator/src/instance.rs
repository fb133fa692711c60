//! The state of a booted guest's agent.

use crate::{
    authority::Authority,
    events::{self, Boot, Event},
    hardware::{self, Fault, Hardware, QuoteForm, TdReport},
    host::{HostVersion, Mrtd},
    image,
    keys::{self, KeyProvider},
    spec::{AppKeys, EventLog, Traits},
    world::World,
};
use k256::{ecdsa::SigningKey, elliptic_curve::zeroize::Zeroizing};
use rand_core::{OsRng, RngCore};
use sha2::{Digest, Sha256};
use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicU64, Ordering},
};
use tokio::sync::Mutex;

/// One booted guest.
pub(crate) struct Instance {
    pub world: Arc<World>,
    pub traits: Traits,
    pub id: Option<[u8; 20]>,
    pub log: Vec<Event>,
    /// The TD report of every quote, apart from the report data.
    pub measured: TdReport,
    pub os_image_hash: [u8; 32],
    /// The certificate chain in `Info`, issued on first use.
    pub app_cert: OnceLock<String>,
    mrtd: Mrtd,
    app_root: SigningKey,
    app_link: Vec<u8>,
    /// `None` if all instances share the world's CA.
    own_ca: Option<Authority>,
    /// `None` if all instances share the world's processor.
    own_processor: Option<Hardware>,
    /// Number of quotes started. Holding the lock stands for exclusive use of the quote driver.
    quoting: Arc<Mutex<u64>>,
    requests: AtomicU64,
}

impl Instance {
    /// Boots an instance of the app. Without a key provider no state survives a reboot, so the seed is random.
    pub(crate) fn boot(
        world: Arc<World>,
        disk_seed: &[u8; 32],
        traits: Traits,
        mrtd: Mrtd,
    ) -> Self {
        let mut instance_seed = Zeroizing::new(*disk_seed);
        if world.key_provider() == KeyProvider::None {
            OsRng.fill_bytes(&mut *instance_seed);
        }
        let instance_seed = &*instance_seed;
        let id = world.instance_id(instance_seed);
        let os_image_hash = world.os_image_hash();
        let boot = Boot {
            app_id: &world.app_id(),
            compose_hash: &world.compose_hash(),
            instance_id: id.as_ref().map_or(&[], |id| &id[..]),
            os_image_hash: (world.key_provider() == KeyProvider::Kms).then_some(&os_image_hash),
            key_provider: world.key_provider_info(),
            storage_fs: world.storage_fs(),
        };
        let (mr_td, mut log) = match &world.measured_0_6 {
            None => (hardware::mr_td(), events::boot_log(&boot)),
            Some(measured) => {
                let mut log = image::firmware_log(mrtd);
                log.extend(events::runtime_log_0_6(
                    &boot,
                    &measured.init_script_hashes,
                    world.raised_app_epoch(),
                ));
                (image::mr_td(mrtd), log)
            }
        };
        if let Some(fault) = world.fault {
            fault.in_log(&mut log);
        }
        let measured = TdReport {
            mr_td,
            mr_config_id: world.mr_config_id(boot.instance_id),
            rtmr: [0, 1, 2, 3].map(|imr| events::replay(&log, imr)),
            ..TdReport::default()
        };
        let (app_root, app_link) = app_keys(&world, instance_seed);
        let own_ca = world.app_ca().is_none().then(|| {
            Authority::of_instance(instance_seed)
                .expect("this CA differs from one instance to the next in its key alone, which any P-256 key may be")
        });
        Self {
            own_processor: world.own_processor(disk_seed),
            world,
            traits,
            id,
            log,
            measured,
            os_image_hash,
            app_cert: OnceLock::new(),
            mrtd,
            app_root,
            app_link,
            own_ca,
            quoting: Arc::default(),
            requests: AtomicU64::new(0),
        }
    }

    /// A quote over this report data.
    pub(crate) fn quote(&self, report_data: &[u8; 64]) -> Vec<u8> {
        let mut form = match self.world.host_version() {
            HostVersion::V0_5 => QuoteForm::V4,
            HostVersion::V0_6 => QuoteForm::V5Td15Ex,
        };
        let mut report = TdReport {
            report_data: *report_data,
            ..self.measured.clone()
        };
        if let Some(fault) = self.world.fault {
            fault.in_quote(&mut form, &mut report);
        }
        let processor = self.own_processor.as_ref().unwrap_or(&self.world.hardware);
        processor.quote(form, &report)
    }

    /// The event log as JSON, in the form that the traits select. `OtherEventDigest` forces the full form, because
    /// stripping would hide that fault.
    pub(crate) fn event_log(&self) -> String {
        let form = match self.world.fault {
            Some(Fault::OtherEventDigest) => EventLog::Full,
            Some(_) | None => self.traits.event_log,
        };
        let strip = match self.world.host_version() {
            HostVersion::V0_5 => events::stripped,
            HostVersion::V0_6 => events::stripped_0_6,
        };
        match form {
            EventLog::Stripped => serde_json::to_string(&strip(&self.log)),
            EventLog::Full => serde_json::to_string(&self.log),
        }
        .expect("an event is numbers and texts")
    }

    /// Waits for the quote driver, then for the configured quote time. Returns the response's error message if this
    /// quote is set to fail.
    pub(crate) async fn turn(&self) -> Result<(), String> {
        let mut begun = self.quoting.clone().lock_owned().await;
        *begun += 1;
        let fails = every(self.traits.quote_fails_every, *begun);
        let time = self.traits.quote_time;
        if !time.is_zero() {
            // A separate task holds the lock, because a real driver stays busy when the client disconnects.
            let driver = tokio::spawn(async move {
                tokio::time::sleep(time).await;
                drop(begun);
            });
            let _ = driver.await; // fails only at shutdown
        }
        match fails {
            true => Err("Failed to get quote: QuoteFailure".to_owned()),
            false => Ok(()),
        }
    }

    /// Counts a request, and returns whether to close the connection instead of responding.
    pub(crate) fn drops_request(&self) -> bool {
        every(
            self.traits.drop_every,
            self.requests.fetch_add(1, Ordering::Relaxed) + 1,
        )
    }

    /// The CA that signs TLS certificates.
    pub(crate) fn app_ca(&self) -> &Authority {
        self.own_ca
            .as_ref()
            .or(self.world.app_ca())
            .expect("boot makes a CA if the world has none")
    }

    /// The secret for a path. It serves as secp256k1 scalar, ed25519 seed and P-256 scalar.
    pub(crate) fn key(&self, path: &str) -> Zeroizing<[u8; 32]> {
        Zeroizing::new(keys::derive(&self.app_root.to_bytes(), &[path.as_bytes()]))
    }

    /// The app root key and the KMS root's signature over it, which is empty without a KMS.
    pub(crate) fn app_root(&self) -> (&SigningKey, &[u8]) {
        (&self.app_root, &self.app_link)
    }

    /// The two-link signature chain for a raw public key and a purpose. The second link is empty without a KMS.
    pub(crate) fn signature_chain(&self, purpose: &str, public: &[u8]) -> [Vec<u8>; 2] {
        [
            keys::link_derived(&self.app_root, purpose, public).to_vec(),
            self.app_link.clone(),
        ]
    }

    /// SHA-256(mrtd ‖ rtmr0..3 ‖ mr_config_id ‖ mr_owner ‖ mr_owner_config).
    pub(crate) fn mr_aggregated(&self) -> [u8; 32] {
        let mut hash = Sha256::new_with_prefix(self.measured.mr_td);
        self.measured
            .rtmr
            .iter()
            .for_each(|register| hash.update(register));
        hash.chain_update(self.measured.mr_config_id)
            .chain_update([0; 96])
            .finalize()
            .into()
    }

    /// The host's description of the VM, as JSON.
    pub(crate) fn vm_config(&self) -> String {
        if self.world.host_version() == HostVersion::V0_6 {
            return image::vm_config(&self.os_image_hash, self.mrtd);
        }
        format!(
            concat!(
                r#"{{"spec_version":1,"os_image_hash":"{}","cpu_count":2,"memory_size":2147483648,"#,
                r#""image":"dstack-simulator"}}"#
            ),
            hex::encode(self.os_image_hash)
        )
    }
}

/// Whether `count` is a multiple of `n`. Always false if `n` is 0.
fn every(n: u32, count: u64) -> bool {
    n != 0 && count.is_multiple_of(u64::from(n))
}

/// This instance's app root key and KMS link.
fn app_keys(world: &World, instance_seed: &[u8; 32]) -> (SigningKey, Vec<u8>) {
    if let Some((root, link)) = world.app_keys() {
        return (root.clone(), link.to_vec());
    }
    let label = match world.key_provider() {
        KeyProvider::None => "app-root",
        KeyProvider::Tpm => "app-root-tpm",
        KeyProvider::Kms | KeyProvider::Local => "app-root-local",
    };
    (keys::secp256k1_from_seed(instance_seed, label), Vec::new())
}

impl AppKeys {
    /// The root as a signing key, or `None` if it is not a valid secp256k1 scalar.
    pub(crate) fn signing_key(&self) -> Option<SigningKey> {
        SigningKey::from_slice(&*self.root).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::WorldSpec;
    use std::time::{Duration, Instant};

    const TIME: Duration = Duration::from_millis(50);

    fn boot(traits: Traits) -> Instance {
        let world = World::build(WorldSpec::new([1; 32])).unwrap();
        Instance::boot(Arc::new(world), &[2; 32], traits, Mrtd::default())
    }

    #[tokio::test]
    async fn cancelled_quote_keeps_the_driver_busy() {
        let instance = boot(Traits {
            quote_time: TIME,
            ..Traits::default()
        });
        let start = Instant::now();
        tokio::select! {
            biased;
            _ = instance.turn() => panic!("a quote takes its time"),
            () = std::future::ready(()) => {} // the client is gone
        }
        instance.turn().await.unwrap();
        assert!(start.elapsed() >= 2 * TIME, "{:?}", start.elapsed());
    }

    #[test]
    fn every_counts_from_one_and_zero_is_never() {
        let hits = |n| (1..=6).filter(|count| every(n, *count)).collect::<Vec<_>>();
        assert!(hits(0).is_empty());
        assert_eq!(hits(1), [1, 2, 3, 4, 5, 6]);
        assert_eq!(hits(3), [3, 6]);
    }
}
