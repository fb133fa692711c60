//! A guest on simulated hardware, from its compose file to its signed evidence, and a verifier for it.
//!
//! A test changes a [`Guest`] before it is measured and signed, or the [`Shown`] evidence afterwards. Without changes,
//! every check is configured and the verdict is SIMULATED. The log, key chain and registers are computed here,
//! independently of the verifier's code.

pub mod claims;

use dstack_simulator::hardware::{
    Collateral, CollateralSpec, Hardware, PlatformSpec, QuoteForm, TdReport,
};
use k256::ecdsa::SigningKey;
use serde_json::json;
use sha2::{Digest, Sha256, Sha384};
use sha3::Keccak256;
use synod_attest::report_data::{self, Binding, Nonce};
use synod_attest::{
    Check, Class, Document, Endorsements, Expected, KeyChain, Measured, Outcome, Policy, Reason,
    Statement, TrustRoots, Verdict, appraise, keychain,
};

/// When everything here happens, unix seconds.
pub const NOW: u64 = 1_771_500_000;
/// What all of it follows from.
pub const SEED: [u8; 32] = [7; 32];
pub const COMPOSE: &str = r#"{"manifest_version":2,"name":"synod","runner":"docker-compose","docker_compose_file":"services: {}\n"}"#;
pub const KEY_PROVIDER: &str = r#"{"name":"kms","id":"3059301306072a8648ce3d"}"#;
pub const INSTANCE: [u8; 20] = [0x33; 20];
const RUNTIME: u32 = 0x0800_0001;

/// One line of an event log.
#[derive(Clone, Debug)]
pub struct Event {
    pub imr: u32,
    pub event_type: u32,
    pub name: String,
    pub payload: Vec<u8>,
    /// 1 or 2.
    pub version: u32,
}

impl Event {
    /// What dstack measures into register 3.
    pub fn runtime(name: &str, payload: &[u8]) -> Self {
        Self {
            imr: 3,
            event_type: RUNTIME,
            name: name.to_owned(),
            payload: payload.to_vec(),
            version: 1,
        }
    }

    /// What the firmware measures before.
    pub fn firmware(imr: u32, what: &str) -> Self {
        Self {
            imr,
            event_type: 6,
            name: String::new(),
            payload: what.as_bytes().to_vec(),
            version: 1,
        }
    }

    pub fn digest(&self) -> [u8; 48] {
        let payload = &self.payload;
        match (self.imr, self.version) {
            (0..=2, _) => Sha384::digest(payload).into(),
            (_, 2) => {
                let (name, payload) = (&self.name, hex::encode(payload));
                let text = format!(r#"{{"name":"{name}","payload":"{payload}","type":{RUNTIME}}}"#);
                Sha384::digest(text).into()
            }
            _ => {
                let head = [&RUNTIME.to_le_bytes()[..], b":", self.name.as_bytes(), b":"].concat();
                Sha384::digest([&head[..], payload].concat()).into()
            }
        }
    }

    fn json(&self) -> serde_json::Value {
        let mut line = json!({
            "imr": self.imr, "event_type": self.event_type, "digest": hex::encode(self.digest()),
            "event": self.name, "event_payload": hex::encode(&self.payload),
        });
        if self.version == 2 {
            line["version"] = 2.into();
        }
        line
    }
}

/// The text of a log.
pub fn log_text(log: &[Event]) -> String {
    serde_json::Value::from_iter(log.iter().map(Event::json)).to_string()
}

/// MR ← SHA-384(MR ‖ digest).
pub fn replay(log: &[Event], imr: u32) -> [u8; 48] {
    let mine = log.iter().filter(|event| event.imr == imr);
    mine.fold([0; 48], |register, event| {
        Sha384::digest([register, event.digest()].concat()).into()
    })
}

/// A guest before it is measured.
pub struct Guest {
    pub seed: [u8; 32],
    pub platform: PlatformSpec,
    /// What its maker says about it.
    pub collateral: Box<dyn FnOnce(&mut CollateralSpec)>,
    pub form: QuoteForm,
    /// Registers, MRCONFIGID and report data are filled in when it is signed.
    pub report: TdReport,
    /// After they were filled in, before it is signed.
    pub signed: Box<dyn FnOnce(&mut TdReport)>,
    pub log: Vec<Event>,
    pub compose: String,
    pub vm_config: String,
    pub statement: Statement,
}

/// Its evidence, and whoever judges it.
#[derive(Clone)]
pub struct Shown {
    pub document: Document,
    pub endorsements: Option<Endorsements>,
    pub expected: Expected,
    pub policy: Policy,
    pub roots: TrustRoots,
    pub now: u64,
}

/// The boot of a guest of this compose text.
pub fn boot(compose: &str, instance: &[u8]) -> Vec<Event> {
    let compose_hash = Sha256::digest(compose);
    // several in each register: a log with none of a register's is a stripped one, and that is allowed
    let mut log: Vec<Event> = (0..9)
        .map(|step| Event::firmware(step % 3, &format!("step {step} of the boot")))
        .collect();
    log.extend([
        Event::runtime("system-preparing", b""),
        Event::runtime("app-id", &compose_hash[..20]),
        Event::runtime("compose-hash", &compose_hash),
        Event::runtime("instance-id", instance),
        Event::runtime("boot-mr-done", b""),
        Event::runtime("os-image-hash", &[0x44; 32]),
        Event::runtime("key-provider", KEY_PROVIDER.as_bytes()),
        Event::runtime("storage-fs", b"zfs"),
        Event::runtime("system-ready", b""),
    ]);
    log
}

/// The key of a name.
pub fn key(name: &str) -> SigningKey {
    SigningKey::from_slice(&Sha256::digest(name)).unwrap()
}

pub fn public(key: &SigningKey) -> [u8; 33] {
    let point = key.verifying_key().to_encoded_point(true);
    point.as_bytes().try_into().unwrap()
}

fn sign(key: &SigningKey, message: &[u8]) -> Vec<u8> {
    let digest = Keccak256::digest(message);
    let (signature, recovery) = key.sign_prehash_recoverable(&digest).unwrap();
    [&signature.to_bytes()[..], &[recovery.to_byte()]].concat()
}

/// What a KMS and an app say about the wallet's key: KMS root "kms", app key "app", wallet "wallet".
pub fn key_chain(binding: &Binding, app_id: &[u8; 20]) -> KeyChain {
    let (contract, instance) = (
        hex::encode(binding.contract),
        hex::encode(binding.instance_id),
    );
    let purpose = format!("synod-v1:{}:0x{contract}:{instance}", binding.chain_id);
    let derived = public(&key("wallet"));
    let app = key("app");
    let lower = format!("{purpose}:{}", hex::encode(derived));
    let upper = [&b"dstack-kms-issued:"[..], app_id, &public(&app)].concat();
    KeyChain {
        purpose,
        derived_public: derived,
        signatures: vec![sign(&app, lower.as_bytes()), sign(&key("kms"), &upper)],
    }
}

/// A guest that nothing is wrong with.
pub fn guest() -> Guest {
    Guest {
        seed: SEED,
        platform: PlatformSpec::default(),
        collateral: Box::new(|_| ()),
        form: QuoteForm::V4,
        report: TdReport::default(),
        signed: Box::new(|_| ()),
        log: boot(COMPOSE, &INSTANCE),
        compose: COMPOSE.to_owned(),
        vm_config: r#"{"spec_version":1,"cpu_count":2,"memory_size":2147483648}"#.to_owned(),
        statement: Statement {
            binding: Binding {
                chain_id: 31337,
                contract: [0xcc; 20],
                token: 3,
                instance_id: INSTANCE,
                wallet: keychain::address(key("wallet").verifying_key()),
                session_public: public(&key("session")),
                tls_spki: [0x55; 32],
            },
            nonce: Nonce::Challenge([0x66; 32]),
        },
    }
}

/// With this change before it is signed.
pub fn guest_with(change: impl FnOnce(&mut Guest)) -> Shown {
    let mut made = guest();
    change(&mut made);
    made.show()
}

/// What a collateral is for the verifier.
pub fn endorsements(collateral: &Collateral) -> Endorsements {
    Endorsements::parse(&collateral.to_json()).unwrap()
}

impl Guest {
    /// Measured and signed, and judged by somebody who knows this guest as it is.
    pub fn show(self) -> Shown {
        let hardware = Hardware::build(&self.seed, self.platform).unwrap();
        let mut spec = CollateralSpec::of_week(hardware.platform(), NOW);
        (self.collateral)(&mut spec);
        let collateral = hardware.collateral(&spec).unwrap();
        let compose_hash: [u8; 32] = Sha256::digest(&self.compose).into();
        let Statement { binding, nonce } = self.statement;
        let mut report = self.report;
        report.mr_config_id[0] = 1;
        report.mr_config_id[1..33].copy_from_slice(&compose_hash);
        report.rtmr = [0, 1, 2, 3].map(|imr| replay(&self.log, imr));
        report.report_data = report_data::bind(&binding, &nonce);
        (self.signed)(&mut report);
        let app_id: [u8; 20] = compose_hash[..20].try_into().unwrap();
        Shown {
            document: Document {
                statement: self.statement,
                quote: hardware.quote(self.form, &report),
                event_log: log_text(&self.log),
                compose: self.compose,
                vm_config: self.vm_config,
                key_chain: key_chain(&binding, &app_id),
                endorsements: None,
            },
            endorsements: Some(endorsements(&collateral)),
            expected: expected(&binding, &nonce),
            policy: policy(&report, compose_hash, app_id, hardware.root_sha256()),
            roots: TrustRoots::with_simulator(hardware.root_sha256()),
            now: NOW,
        }
    }
}

fn expected(binding: &Binding, nonce: &Nonce) -> Expected {
    Expected {
        report_data: Some(report_data::bind(binding, nonce)),
        chain_id: Some(binding.chain_id),
        contract: Some(binding.contract),
        token: Some(binding.token),
        instance_id: Some(binding.instance_id),
        wallet: Some(binding.wallet),
        session_public: Some(binding.session_public),
        tls_spki: Some(binding.tls_spki),
        nonce: Some(*nonce),
        nonce_time: Some(NOW - 60),
        registered_until: Some(NOW + 1_000),
    }
}

fn policy(report: &TdReport, compose: [u8; 32], app_id: [u8; 20], root: [u8; 32]) -> Policy {
    Policy {
        insecure_simulator_root: Some(root),
        compose_hashes: vec![compose],
        measurements: vec![Measured {
            mrtd: report.mr_td,
            rtmr0: Some(report.rtmr[0]),
            rtmr1: report.rtmr[1],
            rtmr2: report.rtmr[2],
        }],
        app_ids: vec![app_id],
        key_providers: vec![KEY_PROVIDER.to_owned()],
        kms_root: Some(keychain::address(key("kms").verifying_key())),
        ..Policy::default()
    }
}

impl Shown {
    /// With this change after it was signed.
    pub fn with(mut self, change: impl FnOnce(&mut Self)) -> Self {
        change(&mut self);
        self
    }

    /// With one bit of one byte of the quote flipped.
    pub fn flipped(self, byte: usize, bit: u8) -> Self {
        self.with(|shown| shown.document.quote[byte] ^= 1 << bit)
    }

    pub fn verdict(&self) -> Verdict {
        appraise(
            &self.document.evidence(),
            self.endorsements.as_ref(),
            &self.expected,
            &self.policy,
            &self.roots,
            self.now,
        )
    }

    /// Why it is refused; let through is a failure.
    pub fn refused(&self, what: &str) -> Reason {
        match self.verdict().class() {
            Class::Refused(reason) => reason.clone(),
            other => panic!("{what}: expected a refusal, found {other:?}"),
        }
    }

    /// The comparison that refuses it, which has to show both values.
    pub fn failed(&self, what: &str) -> Check {
        let Reason::Check(name) = self.refused(what) else {
            panic!(
                "{what}: expected a failed comparison, found {}",
                self.verdict()
            );
        };
        let verdict = self.verdict();
        let failed = |check: &&Check| check.name == name && check.outcome == Outcome::Failed;
        let check = verdict.checks().iter().find(failed);
        let check = check.unwrap_or_else(|| panic!("{what}: {name} is not in the list"));
        assert!(
            !check.expected.is_empty() && !check.found.is_empty() && check.expected != check.found,
            "{what}: {check:?}"
        );
        check.clone()
    }

    /// Everything held, and everything was asked for.
    pub fn assert_simulated(&self, what: &str) -> Verdict {
        let verdict = self.verdict();
        assert_eq!(*verdict.class(), Class::Simulated, "{what}: {verdict}");
        let outcomes: Vec<_> = verdict
            .checks()
            .iter()
            .filter(|check| matches!(check.outcome, Outcome::Failed | Outcome::NotReached))
            .collect();
        assert!(outcomes.is_empty(), "{what}: {outcomes:#?}");
        verdict
    }
}
