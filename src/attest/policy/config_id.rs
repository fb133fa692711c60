//! MRCONFIGID, the register that the host sets at launch and cannot change afterwards, checked against the event log.
//!
//! | version | the 32 bytes after the version byte |
//! |---|---|
//! | 1 | the compose hash |
//! | 2 | Keccak-256(compose hash ‖ app id ‖ key provider kind ‖ key provider id) |
//! | 3 | SHA-256("dstack-mr-config-v3:" ‖ 00 ‖ launch document) |
//!
//! Evidence does not carry the launch document of version 3. It is rebuilt from the event log.

use crate::checks::{Checklist, Line, Trust};
use crate::parse::event_log::{Event, Identity};
use crate::policy::Policy;
use crate::text::printable;
use serde::Deserialize;
use serde_json::Value;
use sha2::{Digest, Sha256};
use sha3::Keccak256;
use std::collections::BTreeMap;

const PART: &str = "guest";
const NAME: &str = "MRCONFIGID";
const V3_DOMAIN: &[u8] = b"dstack-mr-config-v3:\0";
/// Keys that a launch document may omit. Omitting them cannot weaken the check below version 1, which binds the compose
/// hash alone.
const OPTIONAL: [&str; 6] = [
    "app_epoch",
    "app_id",
    "gpu_policy_hash",
    "init_script_hashes",
    "instance_id",
    "key_provider_id",
];
/// dstack's limit.
const INIT_SCRIPTS_MAX: usize = 5;
/// Values tried to find the field in which a launch document differs.
const GUESSES_MAX: usize = 32;
/// Key provider kinds in the order of their version 2 numbers: the name in the event, and the name in version 3.
const PROVIDERS: [(&str, &str); 4] = [
    ("none", "none"),
    ("local-sgx", "local"),
    ("kms", "kms"),
    ("tpm", "tpm"),
];

/// What the event log says about the launch.
pub(crate) struct Launch<'a> {
    pub(crate) identity: &'a Identity,
    /// The events before `system-ready`.
    pub(crate) events: &'a [Event],
    /// The instance that the verifier expects. Used only to explain a mismatch.
    pub(crate) expected_instance: Option<[u8; 20]>,
}

pub(crate) fn verify(
    checks: &mut Checklist,
    trust: Trust,
    id: &[u8; 48],
    launch: &Launch<'_>,
    policy: &Policy,
) {
    let found = hex::encode(id);
    let [version, ..] = id;
    let expected = match version {
        0 if *id == [0; 48] => {
            let expected = "version 1, 2 or 3 (require_mr_config_id)";
            let line = Line::new(PART, NAME, expected, "zeros: not set at launch");
            if policy.require_mr_config_id {
                checks.record(trust, line, false);
            } else {
                checks.unset(line);
            }
            return;
        }
        1 => Ok(versioned(1, &launch.identity.compose_hash)),
        2 => version_2(launch.identity),
        3 => version_3(id, launch, policy),
        _ => Err("version 1, 2 or 3 in the first byte, or zeros if the policy allows them".into()),
    };
    match expected {
        Ok(expected) => checks.equal(trust, Line::new(PART, NAME, hex::encode(expected), found)),
        Err(expected) => checks.record(trust, Line::new(PART, NAME, expected, found), false),
    };
}

/// version ‖ hash ‖ zeros
fn versioned(version: u8, hash: &[u8; 32]) -> [u8; 48] {
    let mut id = [0; 48];
    let (first, rest) = id.split_at_mut(1);
    first.copy_from_slice(&[version]);
    rest.split_at_mut(32).0.copy_from_slice(hash);
    id
}

/// The payload of the `key-provider` event.
#[derive(PartialEq)]
pub(crate) struct Provider {
    number: u8,
    pub(crate) kind: &'static str,
    id: Vec<u8>,
}

#[derive(Deserialize)]
struct Form {
    name: String,
    id: String,
}

impl Provider {
    /// An entry of `key_providers`: the event's JSON in any layout, or the id of a KMS.
    pub(crate) fn listed(entry: &str) -> Option<Self> {
        let Form { name, id } = serde_json::from_str(entry).unwrap_or_else(|_| Form {
            name: "kms".to_owned(),
            id: entry.to_owned(),
        });
        let (name, id) = (synod_input::word(&name), synod_input::word(&id));
        let id = id.strip_prefix("0x").unwrap_or(&id).to_owned();
        let provider = Self::of(&Form { name, id }).ok();
        provider.filter(|it| it.kind != "kms" || !it.id.is_empty())
    }

    /// The error says what was expected.
    pub(crate) fn parse(json: &str) -> Result<Self, &'static str> {
        let form: Form = serde_json::from_str(json)
            .map_err(|_| "a key-provider event that is JSON with name and id")?;
        Self::of(&form)
    }

    fn of(form: &Form) -> Result<Self, &'static str> {
        let (number, (_, kind)) = (0..)
            .zip(PROVIDERS)
            .find(|(_, (name, _))| *name == form.name)
            .ok_or("a key-provider event whose name is none, local-sgx, kms or tpm")?;
        let id = hex::decode(&form.id).map_err(|_| "a key-provider event whose id is hex")?;
        Ok(Self { number, kind, id })
    }
}

fn version_2(identity: &Identity) -> Result<[u8; 48], String> {
    let provider =
        Provider::parse(&identity.key_provider).map_err(|why| format!("version 2 with {why}"))?;
    let hash = Keccak256::new_with_prefix(identity.compose_hash)
        .chain_update(identity.app_id)
        .chain_update([provider.number])
        .chain_update(provider.id)
        .finalize();
    Ok(versioned(2, &hash.into()))
}

/// Sorted ASCII keys and values without escapes, so its compact JSON is the canonical form of RFC 8785.
type Document = BTreeMap<&'static str, Value>;

fn version_3(id: &[u8; 48], launch: &Launch<'_>, policy: &Policy) -> Result<[u8; 48], String> {
    let document = rebuild(launch).map_err(|why| format!("version 3 with {why}"))?;
    if hashes_to(&document, id) {
        return Ok(*id);
    }
    // A hash does not show which field differs, unless the other value is one that the verifier knows.
    let differs = guesses(launch, policy).find(|(key, value)| {
        let mut other = document.clone();
        other.insert(key, value.clone());
        hashes_to(&other, id)
    });
    Err(match differs {
        Some((key, value)) => printable(&format!(
            "version 3 with the {key} of the event log; the guest was launched with {key} {value}"
        )),
        None => format!(
            "version 3: the hash of {}, with or without its optional keys",
            json(&document)
        ),
    })
}

/// The launch document with every key that the event log has a value for.
fn rebuild(launch: &Launch<'_>) -> Result<Document, &'static str> {
    let identity = launch.identity;
    let provider = Provider::parse(&identity.key_provider)?;
    let hashes = |name: &str, max: usize| {
        let events = launch.events.iter().filter(|event| event.name == name);
        let hashes = events.map(|event| (event.payload.len() == 32).then(|| text(&event.payload)));
        let hashes: Option<Vec<Value>> = hashes.collect();
        hashes.filter(|hashes| hashes.len() <= max)
    };
    let scripts = hashes("init-script-hash", INIT_SCRIPTS_MAX)
        .ok_or("at most five init-script-hash events of 32 bytes each")?;
    let mut gpu =
        hashes("gpu-policy-hash", 1).ok_or("at most one gpu-policy-hash event, of 32 bytes")?;
    let provider_id = (!provider.id.is_empty()).then(|| text(&provider.id));
    let epoch = launch.events.iter().find(|event| event.name == "app-epoch");
    let epoch = epoch.and_then(|event| event.payload.as_slice().try_into().ok());
    let fields = [
        ("app_epoch", epoch.map(|it| u32::from_be_bytes(it).into())),
        ("app_id", Some(text(identity.app_id))),
        ("compose_hash", Some(text(identity.compose_hash))),
        ("gpu_policy_hash", gpu.pop()),
        ("init_script_hashes", Some(scripts.into())),
        ("instance_id", identity.instance_id.map(text)),
        ("key_provider", Some(provider.kind.into())),
        ("key_provider_id", provider_id),
        ("version", Some(3.into())),
    ];
    let present = |(key, value): (_, Option<Value>)| Some((key, value?));
    Ok(fields.into_iter().filter_map(present).collect())
}

/// Whether the document matches `id` with some subset of its optional keys.
fn hashes_to(document: &Document, id: &[u8; 48]) -> bool {
    (0..1_u32 << OPTIONAL.len()).any(|omitted| {
        let mut candidate = document.clone();
        for (bit, key) in OPTIONAL.iter().enumerate() {
            if omitted >> bit & 1 == 1 {
                candidate.remove(key);
            }
        }
        let hash = Sha256::new_with_prefix(V3_DOMAIN).chain_update(json(&candidate));
        versioned(3, &hash.finalize().into()) == *id
    })
}

fn guesses(launch: &Launch<'_>, policy: &Policy) -> impl Iterator<Item = (&'static str, Value)> {
    let kinds = PROVIDERS.map(|(_, kind)| ("key_provider", kind.into()));
    let no_scripts = ("init_script_hashes", Value::Array(Vec::new()));
    let no_gpu_policy = ("gpu_policy_hash", text(Sha256::digest("{}")));
    let instance = launch.expected_instance.map(|id| ("instance_id", text(id)));
    let composes = policy.compose_hashes.iter();
    let providers = policy.key_providers.iter();
    let providers = providers.filter_map(|entry| Provider::listed(entry));
    kinds
        .into_iter()
        .chain([no_scripts, no_gpu_policy])
        .chain(instance)
        .chain(policy.app_ids.iter().map(|id| ("app_id", text(id))))
        .chain(providers.map(|provider| ("key_provider_id", text(provider.id))))
        .chain(composes.map(|hash| ("compose_hash", text(hash))))
        .take(GUESSES_MAX)
}

fn text(bytes: impl AsRef<[u8]>) -> Value {
    hex::encode(bytes).into()
}

fn json(document: &Document) -> String {
    serde_json::to_string(document).expect("a map with string keys has a JSON form")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::{Check, Outcome};

    const KMS: &str = r#"{"name":"kms","id":"abcd"}"#;

    fn check(id: [u8; 48], provider: &str, events: &[Event], require: bool) -> Check {
        let identity = Identity {
            app_id: [0x11; 20],
            compose_hash: [0x22; 32],
            instance_id: None,
            key_provider: provider.to_owned(),
        };
        let launch = Launch {
            identity: &identity,
            events,
            expected_instance: None,
        };
        let policy = Policy {
            require_mr_config_id: require,
            ..Policy::default()
        };
        let mut checks = Checklist::default();
        verify(&mut checks, Trust::Proven, &id, &launch, &policy);
        checks.list.remove(0)
    }

    fn outcome(id: [u8; 48], provider: &str, require: bool) -> Outcome {
        check(id, provider, &[], require).outcome
    }

    #[test]
    fn versions_1_and_2_bind_their_fields() {
        assert_eq!(
            outcome(versioned(1, &[0x22; 32]), "", true),
            Outcome::Passed
        );
        assert_eq!(
            outcome(versioned(1, &[0x23; 32]), "", true),
            Outcome::Failed
        );
        let mut tail = versioned(1, &[0x22; 32]);
        tail[47] = 1;
        assert_eq!(outcome(tail, "", true), Outcome::Failed);

        let bytes = [&[0x22; 32][..], &[0x11; 20], &[2], &[0xab, 0xcd]].concat();
        let id = versioned(2, &Keccak256::digest(bytes).into());
        assert_eq!(outcome(id, KMS, true), Outcome::Passed);
        for other in [
            r#"{"name":"tpm","id":"abcd"}"#,
            r#"{"name":"kms","id":"abce"}"#,
            r#"{"name":"new","id":"abcd"}"#,
            r#"{"name":"kms","id":"xy"}"#,
            "",
        ] {
            assert_eq!(outcome(id, other, true), Outcome::Failed, "{other}");
        }
    }

    #[test]
    fn unknown_versions_are_rejected_and_zeros_need_the_policy() {
        for version in 4..=255 {
            let check = check([version; 48], KMS, &[], false);
            assert_eq!(check.outcome, Outcome::Failed);
            assert!(check.expected.contains("1, 2 or 3"), "{check:?}");
        }
        let mut almost_zero = [0; 48];
        almost_zero[47] = 1;
        assert_eq!(outcome(almost_zero, "", false), Outcome::Failed);
        assert_eq!(outcome([0; 48], "", true), Outcome::Failed);
        assert_eq!(outcome([0; 48], "", false), Outcome::NotConfigured);
    }

    #[test]
    fn version_3_may_pin_the_app_epoch() {
        let compose = "22".repeat(32);
        let document = format!(
            r#"{{"app_epoch":258,"compose_hash":"{compose}","key_provider":"kms","version":3}}"#
        );
        let hash = Sha256::digest(format!("dstack-mr-config-v3:\0{document}"));
        for (payload, expected) in [
            (&[0, 0, 1, 2][..], Outcome::Passed),
            (&[0, 0, 1, 3], Outcome::Failed),
            (&[1, 2], Outcome::Failed),
        ] {
            let event = Event {
                name: "app-epoch".to_owned(),
                payload: payload.to_vec(),
            };
            let found = check(versioned(3, &hash.into()), KMS, &[event], true);
            assert_eq!(found.outcome, expected, "{payload:?}");
        }
    }

    #[test]
    fn version_3_binds_init_scripts_in_order_and_a_gpu_policy() {
        let event = |name: &str, byte| Event {
            name: name.to_owned(),
            payload: vec![byte; 32],
        };
        let [app, compose] = ["11".repeat(20), "22".repeat(32)];
        let [gpu, first, second] = ["07", "01", "02"].map(|byte| byte.repeat(32));
        let document = format!(
            r#"{{"app_id":"{app}","compose_hash":"{compose}","gpu_policy_hash":"{gpu}","init_script_hashes":["{first}","{second}"],"key_provider":"local","version":3}}"#
        );
        let hash = Sha256::digest(format!("dstack-mr-config-v3:\0{document}"));
        let id = versioned(3, &hash.into());
        let judged = |id, scripts: &[u8], gpu: &[u8]| {
            let scripts = scripts.iter().map(|n| event("init-script-hash", *n));
            let gpu = gpu.iter().map(|n| event("gpu-policy-hash", *n));
            let events: Vec<Event> = scripts.chain(gpu).collect();
            check(id, r#"{"name":"local-sgx","id":""}"#, &events, true)
        };
        assert_eq!(judged(id, &[1, 2], &[7]).outcome, Outcome::Passed);
        for (scripts, gpu) in [
            (&[2, 1][..], &[7][..]),
            (&[1], &[7]),
            (&[1, 2, 3], &[7]),
            (&[1, 2], &[8]),
            (&[1, 2], &[]),
            (&[1, 2], &[7, 7]),
        ] {
            let outcome = judged(id, scripts, gpu).outcome;
            assert_eq!(outcome, Outcome::Failed, "{scripts:?} {gpu:?}");
        }
        let too_many = judged(id, &[1; 6], &[7]);
        assert!(too_many.expected.contains("at most five"), "{too_many:?}");
        let mut tail = id;
        tail[47] = 1;
        assert_eq!(judged(tail, &[1, 2], &[7]).outcome, Outcome::Failed);
    }
}
