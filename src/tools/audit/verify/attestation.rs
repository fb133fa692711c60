//! Decoder for the `attestation` field of the guest agent's `Attest` response.
//!
//! ```text
//! version 0, SCALE        00 | platform | quote | event log | runtime events | report data (64) | config
//! version 1, MessagePack  {version, platform: {kind, data: {quote, event_log}}, stack: {kind, data: {config, …}}}
//! ```
//!
//! The runtime events and the report data repeat what the event log and the quote contain, so they are ignored.

mod message_pack;

use message_pack::Field;
use serde::Serialize;
use serde_json::Value;
use synod_agent::printable;
use synod_attest::event_log::EVENTS_MAX;

/// `EV_PLATFORM_CONFIG_FLAGS` (TCG PC Client firmware profile), under which the firmware measures ACPI tables.
const ACPI_EVENT: u32 = 10;

/// The parts of an attestation that an appraisal needs. Nothing in it is verified.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Attestation {
    pub quote: Vec<u8>,
    /// As `GetQuote` returns it: a JSON array.
    pub event_log: String,
    pub vm_config: Option<String>,
    /// Google Cloud adds a TPM quote.
    pub has_tpm_quote: bool,
}

/// Why bytes are not an attestation that can be appraised.
#[derive(Debug, thiserror::Error)]
#[error("Attest response: {field} {problem}")]
pub(super) struct Malformed {
    field: String,
    problem: String,
}

fn malformed(field: &str, problem: impl Into<String>) -> Malformed {
    Malformed {
        field: printable(field),
        problem: problem.into(),
    }
}

fn unsupported(field: &str, found: impl ToString, supported: &str) -> Malformed {
    let found = printable(&found.to_string());
    malformed(field, format!("is {found}; supported are {supported}"))
}

/// `kind` is the platform's number in version 0, or its name in version 1.
fn other_platform(kind: &str) -> Malformed {
    let name = match kind {
        "2" | "nitro-enclave" => "AWS Nitro Enclaves",
        "3" | "sev-snp" => "AMD SEV-SNP",
        "4" | "aws-nitro-tpm" => "AWS NitroTPM",
        unknown => unknown,
    };
    malformed(
        "platform",
        format!(
            "is {}, which Synod does not support. It verifies only Intel TDX",
            printable(name)
        ),
    )
}

/// A COSE_Sign1 with ES384 (RFC 9052), as AWS signs its attestation documents. It starts like a MessagePack map.
const NITRO_DOCUMENT: [u8; 6] = [0x84, 0x44, 0xa1, 0x01, 0x38, 0x22];
const VERSIONS: &str = "0 (SCALE) and 1 (MessagePack)";

/// Whether the first byte is that of a known encoding.
pub(super) fn is_attestation(bytes: &[u8]) -> bool {
    matches!(bytes, [0 | 0x80..=0x8f | 0xde | 0xdf, ..])
}

pub(super) fn decode(bytes: &[u8]) -> Result<Attestation, Malformed> {
    match bytes {
        [] => Err(malformed("attestation", "is empty")),
        [0, rest @ ..] => version_0(Reader(rest)),
        _ if bytes.starts_with(&NITRO_DOCUMENT) => {
            let is_tpm = bytes.windows(13).any(|it| it == b"nitrotpm_pcrs");
            Err(other_platform(if is_tpm {
                "aws-nitro-tpm"
            } else {
                "nitro-enclave"
            }))
        }
        _ if is_attestation(bytes) => version_1(Reader(bytes)),
        [other, ..] => Err(unsupported("version", other, VERSIONS)),
    }
}

#[derive(Serialize)]
struct Event {
    imr: u32,
    event_type: u32,
    digest: String,
    event: String,
    event_payload: String,
    version: Option<u32>,
    preimage: Option<String>,
}

fn version_0(mut from: Reader<'_>) -> Result<Attestation, Malformed> {
    let has_tpm_quote = match from.array("platform")? {
        [0] => false,
        [1] => true,
        [other] => return Err(other_platform(&other.to_string())),
    };
    let quote = from.scale_bytes("quote")?.to_vec();
    let mut events = Vec::new();
    for _ in 0..event_count("event_log", from.compact("event_log")?)? {
        events.push(Event {
            imr: u32::from_le_bytes(from.array("event_log.imr")?),
            event_type: u32::from_le_bytes(from.array("event_log.event_type")?),
            digest: hex::encode(from.scale_bytes("event_log.digest")?),
            event: from.scale_text("event_log.event")?.to_owned(),
            event_payload: hex::encode(from.scale_bytes("event_log.event_payload")?),
            version: None,
            preimage: None,
        });
    }
    // the TPM quote has no length prefix, so `config` behind it cannot be found without decoding it
    let mut config = "";
    if !has_tpm_quote {
        for _ in 0..event_count("runtime_events", from.compact("runtime_events")?)? {
            from.scale_bytes("runtime_events.event")?;
            from.scale_bytes("runtime_events.payload")?;
        }
        from.take("report_data", 64)?;
        config = from.scale_text("config")?;
        from.end()?;
    }
    Ok(Attestation {
        quote,
        event_log: event_log(events),
        vm_config: vm_config(config),
        has_tpm_quote,
    })
}

fn version_1(mut from: Reader<'_>) -> Result<Attestation, Malformed> {
    let tree = message_pack::parse(&mut from)?;
    from.end()?;
    let root = Field::root(&tree);
    match root.get("version")?.number()? {
        1 => {}
        other => return Err(unsupported("version", other, VERSIONS)),
    }
    let (platform, stack) = (root.get("platform")?, root.get("stack")?);
    let has_tpm_quote = match platform.get("kind")?.text()? {
        "tdx" => false,
        "gcp-tdx" => true,
        other => return Err(other_platform(other)),
    };
    match stack.get("kind")?.text()? {
        "dstack" | "dstack-pod" => {}
        other => return Err(unsupported("stack.kind", other, "dstack and dstack-pod")),
    }
    let data = platform.get("data")?;
    let log = data.get("event_log")?;
    event_count("platform.data.event_log", log.items()?.len())?;
    let events: Result<_, _> = log.items()?.map(|event| named_event(&event)).collect();
    Ok(Attestation {
        quote: data.get("quote")?.bytes()?,
        event_log: event_log(events?),
        vm_config: vm_config(stack.get("data")?.get("config")?.text()?),
        has_tpm_quote,
    })
}

fn named_event(event: &Field<'_>) -> Result<Event, Malformed> {
    let digest = event.optional("digest")?.map(|it| it.bytes()).transpose()?;
    let preimage = event.optional("preimage")?.map(|it| match it.text() {
        Ok(digits) => Ok(digits.to_owned()),
        Err(_) => it.bytes().map(hex::encode),
    });
    Ok(Event {
        imr: event.get("imr")?.number()?,
        event_type: event.get("event_type")?.number()?,
        digest: hex::encode(digest.unwrap_or_default()),
        event: event.get("event")?.text()?.to_owned(),
        event_payload: hex::encode(event.get("event_payload")?.bytes()?),
        version: event
            .optional("version")?
            .map(|it| it.number())
            .transpose()?,
        preimage: preimage.transpose()?,
    })
}

fn event_count(field: &str, count: usize) -> Result<usize, Malformed> {
    match count <= EVENTS_MAX {
        true => Ok(count),
        false => Err(malformed(
            field,
            format!("has {count} events; the limit is {EVENTS_MAX}"),
        )),
    }
}

/// dstack strips all boot events but those of the ACPI tables from some attestations. Those alone cannot replay to
/// RTMR0, so they are dropped too. The appraisal then requires the policy to pin RTMR0.
fn event_log(mut events: Vec<Event>) -> String {
    let is_acpi = |event: &Event| event.imr == 0 && event.event_type == ACPI_EVENT;
    if events.iter().all(|event| event.imr == 3 || is_acpi(event)) {
        events.retain(|event| !is_acpi(event));
    }
    serde_json::to_string(&events).expect("strings and numbers have a JSON form")
}

/// `config` is either `vm_config` itself or the guest's system configuration, which holds it as a string.
fn vm_config(config: &str) -> Option<String> {
    let outer: Value = serde_json::from_str(config).unwrap_or_default();
    let inner = outer["vm_config"].as_str().unwrap_or(config);
    (!inner.is_empty()).then(|| inner.to_owned())
}

/// The bytes that are left. No length is trusted beyond them.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, field: &str, len: usize) -> Result<&'a [u8], Malformed> {
        let left = self.0.len();
        let truncated = || {
            malformed(
                field,
                format!("is truncated: {left} of {len} bytes are present"),
            )
        };
        let (taken, rest) = self.0.split_at_checked(len).ok_or_else(truncated)?;
        self.0 = rest;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self, field: &str) -> Result<[u8; N], Malformed> {
        let mut array = [0; N];
        array.copy_from_slice(self.take(field, N)?);
        Ok(array)
    }

    fn text(&mut self, field: &str, len: usize) -> Result<&'a str, Malformed> {
        std::str::from_utf8(self.take(field, len)?).map_err(|_| malformed(field, "is not UTF-8"))
    }

    /// A SCALE compact integer: the two low bits select a width of 1, 2 or 4 bytes, little endian.
    fn compact(&mut self, field: &str) -> Result<usize, Malformed> {
        let width = match self.0.first().map_or(0, |first| first & 3) {
            0 => 1,
            1 => 2,
            2 => 4,
            _ => return Err(malformed(field, "has a length of 2^30 or more")),
        };
        let bytes = self.take(field, width)?.iter().rev();
        Ok(bytes.fold(0, |sum, byte| sum << 8 | usize::from(*byte)) >> 2)
    }

    fn scale_bytes(&mut self, field: &str) -> Result<&'a [u8], Malformed> {
        let len = self.compact(field)?;
        self.take(field, len)
    }

    fn scale_text(&mut self, field: &str) -> Result<&'a str, Malformed> {
        let len = self.compact(field)?;
        self.text(field, len)
    }

    fn end(&self) -> Result<(), Malformed> {
        match self.0.len() {
            0 => Ok(()),
            left => Err(malformed(
                "attestation",
                format!("has {left} trailing bytes"),
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Encodes with the 32-bit length forms; the recorded responses in the process tests use the short ones.
    fn pack(value: &Value) -> Vec<u8> {
        let head = |marker: u8, n: usize| {
            [&[marker][..], &u32::try_from(n).unwrap().to_be_bytes()].concat()
        };
        match value {
            Value::Null => vec![0xc0],
            Value::Bool(truth) => vec![0xc2 + u8::from(*truth)],
            Value::Number(number) => head(0xce, number.as_u64().unwrap().try_into().unwrap()),
            Value::String(text) => [head(0xdb, text.len()), text.clone().into_bytes()].concat(),
            Value::Array(items) => [
                head(0xdd, items.len()),
                items.iter().flat_map(pack).collect(),
            ]
            .concat(),
            Value::Object(map) => {
                let entries = map
                    .iter()
                    .flat_map(|(key, value)| [pack(&json!(key)), pack(value)].concat());
                [head(0xdf, map.len()), entries.collect()].concat()
            }
        }
    }

    fn named() -> Value {
        let event = json!({"imr": 3, "event_type": 7, "event": "a", "event_payload": [0xbc], "version": 2, "preimage": null});
        json!({
            "version": 1,
            "platform": {"kind": "tdx", "data": {"quote": [1, 2], "event_log": [event]}},
            "stack": {"kind": "dstack", "data": {"config": r#"{"vm_config":"{}"}"#, "new": true}},
        })
    }

    fn scale() -> Vec<u8> {
        let event = [3, 0, 0, 0, 7, 0, 0, 0, 0, 4, b'a', 4, 0xbc];
        [
            &[0, 0, 8, 1, 2, 4][..],
            &event,
            &[4, 4, b'a', 0],
            &[9; 64],
            b"\x08{}",
        ]
        .concat()
    }

    #[test]
    fn both_versions_decode_to_quote_event_log_and_vm_config() {
        for (bytes, version) in [(scale(), Value::Null), (pack(&named()), json!(2))] {
            let decoded = decode(&bytes).unwrap();
            assert_eq!(decoded.quote, [1, 2]);
            assert_eq!(decoded.vm_config.as_deref(), Some("{}"));
            let log: Value = serde_json::from_str(&decoded.event_log).unwrap();
            let event = json!({"imr": 3, "event_type": 7, "digest": "", "event": "a", "event_payload": "bc", "version": version, "preimage": null});
            assert_eq!(log, json!([event]));
            assert!(!decoded.has_tpm_quote);
        }
    }

    #[test]
    fn a_tpm_quote_is_noticed() {
        let (mut old, mut new) = (scale(), named());
        old[1] = 1;
        new["platform"]["kind"] = json!("gcp-tdx");
        for bytes in [old, pack(&new)] {
            assert!(decode(&bytes).unwrap().has_tpm_quote);
        }
    }

    #[test]
    fn truncated_or_extended_input_is_rejected_and_no_change_panics() {
        for good in [scale(), pack(&named())] {
            assert!(decode(&[&good[..], &[0]].concat()).is_err());
            for at in 0..good.len() {
                assert!(decode(&good[..at]).is_err(), "cut at {at}");
                for byte in 0..=u8::MAX {
                    let mut changed = good.clone();
                    changed[at] = byte;
                    let _ = decode(&changed);
                }
            }
        }
    }

    #[test]
    fn errors_name_the_field_and_what_is_supported() {
        let with = |pointer, value| {
            let mut changed = named();
            *changed.pointer_mut(pointer).unwrap() = value;
            pack(&changed)
        };
        let nested = [&b"\x81\xa1a"[..], &[0x91; 100_000]].concat();
        for (bytes, words) in [
            (
                with("/version", json!(2)),
                "version is 2; supported are 0 (SCALE) and 1",
            ),
            (vec![7], "version is 7; supported are 0 (SCALE) and 1"),
            (
                with("/platform/kind", json!("sev-snp")),
                "platform is AMD SEV-SNP",
            ),
            (
                with("/stack/kind", json!("x")),
                "stack.kind is x; supported are dstack",
            ),
            (
                with("/platform/data/quote", json!([256])),
                "platform.data.quote is not bytes",
            ),
            (
                with("/platform/data/event_log/0/imr", json!("3")),
                "platform.data.event_log.0.imr is not a",
            ),
            (
                with("/platform/data/event_log", json!(vec![0; 1025])),
                "the limit is 1024",
            ),
            (
                with("/stack/data", json!({})),
                "stack.data.config is missing",
            ),
            (
                b"\x82\xa7version\x01\xa7version\x02".to_vec(),
                "version appears twice",
            ),
            (
                b"\x81\xa5quote\xdd\xff\xff\xff\xff".to_vec(),
                "attestation is not MessagePack",
            ),
            (nested, "depth limit"),
            (vec![0, 3], "platform is AMD SEV-SNP"),
            (vec![0, 0, 0xfe, 0xff, 0xff, 0xff], "quote is truncated"),
            (
                vec![0, 0, 0, 0xfe, 0xff, 0xff, 0xff],
                "event_log has 1073741823 events",
            ),
        ] {
            let error = decode(&bytes).unwrap_err().to_string();
            assert!(error.contains(words), "{error}");
        }
    }
}
