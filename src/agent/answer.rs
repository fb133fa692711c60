//! Parses the agent's JSON responses. Hex must be lower case, and lengths must be exact.

use crate::{AgentError, DerivedKey, SecretKey, error::printable};
use serde::Deserialize;
use serde_json::error::Category;
use zeroize::Zeroizing;

/// Position of the report data in a version 4 quote.
const REPORT_DATA_V4: std::ops::Range<usize> = 568..632;
/// In version 5, the body's type and length (6 bytes) come between the header and the body.
const REPORT_DATA_V5: std::ops::Range<usize> = 574..638;
/// Position of the body type in a version 5 quote.
const BODY_TYPE_AT: usize = 48;
/// Bounds the signature chain. A real one has two links of 65 bytes.
const LINKS_MAX: usize = 8;

/// The response to `Version`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    /// For example `0.5.11`.
    pub version: String,
    /// Source revision, or `unknown`.
    pub rev: String,
    /// The response's `server` header, or "" if there is none: `dstack guest agent` in a guest, and `dstack Simulator`
    /// in a simulator. Like the other fields, it is not authenticated.
    pub server: String,
}

/// The response to `Info`. It is not signed, so it is not evidence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Info {
    /// The app id.
    pub app_id: [u8; 20],
    /// The instance id. `None` if the compose file sets `no_instance_id`, which makes instances indistinguishable.
    pub instance_id: Option<[u8; 20]>,
    /// SHA-256 of the compose file's bytes.
    pub compose_hash: [u8; 32],
    /// Name in the compose file.
    pub app_name: String,
    /// JSON with the measurements, the event log and the compose file.
    pub tcb_info: String,
    /// JSON `{"name","id"}` that identifies the key provider.
    pub key_provider_info: String,
    /// JSON with the VM's configuration, as the host reports it.
    pub vm_config: String,
}

/// A quote over the requested report data, with the context needed to verify it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Quote {
    /// The quote.
    pub bytes: Vec<u8>,
    /// A JSON array of events. On hardware, runtime events have no digests.
    pub event_log: String,
    /// JSON with the VM's configuration, as the host reports it.
    pub vm_config: String,
}

#[derive(Deserialize)]
struct VersionJson {
    version: String,
    rev: String,
}

#[derive(Deserialize)]
struct InfoJson {
    app_id: String,
    instance_id: String,
    compose_hash: String,
    app_name: String,
    tcb_info: String,
    key_provider_info: String,
    #[serde(default)] // older agents do not have it
    vm_config: String,
}

#[derive(Deserialize)]
struct KeyJson<'a> {
    key: &'a str, // borrowed: the only copy of the text is the body, which is wiped
    signature_chain: Vec<String>,
}

#[derive(Deserialize)]
struct QuoteJson {
    quote: String,
    event_log: String,
    report_data: String,
    vm_config: String,
}

pub(crate) fn version(body: &[u8], server: &str) -> Result<Version, AgentError> {
    let VersionJson { version, rev } = parse("Version", body)?;
    Ok(Version {
        version: printable(&version),
        rev: printable(&rev),
        server: printable(server),
    })
}

pub(crate) fn info(body: &[u8]) -> Result<Info, AgentError> {
    const METHOD: &str = "Info";
    let json: InfoJson = parse(METHOD, body)?;
    let instance_id = match json.instance_id.as_str() {
        "" => None,
        id => Some(fixed(METHOD, "instance_id", id)?),
    };
    Ok(Info {
        app_id: fixed(METHOD, "app_id", &json.app_id)?,
        instance_id,
        compose_hash: fixed(METHOD, "compose_hash", &json.compose_hash)?,
        app_name: printable(&json.app_name),
        tcb_info: json.tcb_info,
        key_provider_info: json.key_provider_info,
        vm_config: json.vm_config,
    })
}

pub(crate) fn key(body: &[u8]) -> Result<DerivedKey, AgentError> {
    const METHOD: &str = "GetKey";
    let json: KeyJson<'_> = parse(METHOD, body)?;
    let mut bytes = Zeroizing::new([0; 32]);
    // The error does not quote the value, because it may be a key.
    let malformed = || AgentError::Malformed {
        method: METHOD,
        expected: "a secp256k1 key as 64 lower-case hex digits in key".to_owned(),
        found: "another value (not shown, because it may be a key)".to_owned(),
    };
    if !is_lower_hex(json.key) {
        return Err(malformed());
    }
    hex::decode_to_slice(json.key.as_bytes(), &mut *bytes).map_err(|_| malformed())?;
    let secret = SecretKey::new(bytes).ok_or_else(malformed)?;
    if json.signature_chain.len() > LINKS_MAX {
        let (expected, found) = (
            format!("at most {LINKS_MAX} links"),
            json.signature_chain.len().to_string(),
        );
        return Err(AgentError::Malformed {
            method: METHOD,
            expected,
            found,
        });
    }
    let links = json
        .signature_chain
        .iter()
        .map(|link| bytes_of(METHOD, "signature_chain", link));
    Ok(DerivedKey {
        secret,
        signature_chain: links.collect::<Result<_, _>>()?,
    })
}

pub(crate) fn quote(body: &[u8], asked: &[u8; 64]) -> Result<Quote, AgentError> {
    const METHOD: &str = "GetQuote";
    let json: QuoteJson = parse(METHOD, body)?;
    let echo: [u8; 64] = fixed(METHOD, "report_data", &json.report_data)?;
    same_report_data("echo", asked, &echo)?;
    let bytes = bytes_of(METHOD, "quote", &json.quote)?;
    same_report_data("quote", asked, quoted(&bytes)?)?;
    Ok(Quote {
        bytes,
        event_log: json.event_log,
        vm_config: json.vm_config,
    })
}

/// The report data inside a quote. An unknown layout is an error, because its report data cannot be checked.
fn quoted(quote: &[u8]) -> Result<&[u8], AgentError> {
    let malformed = |expected: &str, found| AgentError::Malformed {
        method: "GetQuote",
        expected: format!("{expected} in the field quote"),
        found,
    };
    let truncated = || malformed("a complete TDX report", format!("{} bytes", quote.len()));
    let u16_at = |at: usize| {
        let bytes = quote.get(at..).and_then(<[u8]>::first_chunk);
        bytes.copied().map(u16::from_le_bytes).ok_or_else(truncated)
    };
    let report_data = match u16_at(0)? {
        4 => REPORT_DATA_V4,
        5 => match u16_at(BODY_TYPE_AT)? {
            // TDX 1.0, 1.5 and 1.5 with extensions all start with the same 584 bytes.
            2..=4 => REPORT_DATA_V5,
            other => {
                let expected = "a version 5 quote with TDX body type 2, 3 or 4";
                return Err(malformed(expected, format!("body type {other}")));
            }
        },
        other => {
            let expected = "a TDX quote of version 4 or 5";
            return Err(malformed(expected, format!("version {other}")));
        }
    };
    quote.get(report_data).ok_or_else(truncated)
}

/// Compares without stopping at the first difference.
fn same_report_data(place: &'static str, asked: &[u8; 64], found: &[u8]) -> Result<(), AgentError> {
    let difference = asked.iter().zip(found).fold(0, |all, (a, b)| all | (a ^ b));
    if found.len() == asked.len() && difference == 0 {
        return Ok(());
    }
    Err(AgentError::OtherReportData {
        expected: hex::encode(asked),
        found: hex::encode(found),
        place,
    })
}

/// Parses a JSON response. Errors include serde's message, unless that could quote a key.
pub(crate) fn parse<'a, T: Deserialize<'a>>(
    method: &'static str,
    body: &'a [u8],
) -> Result<T, AgentError> {
    serde_json::from_slice(body).map_err(|error| AgentError::Malformed {
        method,
        expected: "a JSON object of the dstack API".to_owned(),
        found: match error.classify() {
            Category::Data if method == "GetKey" => {
                "an object with missing or wrong fields".to_owned()
            }
            _ => printable(&error.to_string()),
        },
    })
}

fn fixed<const N: usize>(
    method: &'static str,
    field: &str,
    text: &str,
) -> Result<[u8; N], AgentError> {
    let mut bytes = [0; N];
    let good = is_lower_hex(text) && hex::decode_to_slice(text, &mut bytes).is_ok();
    good.then_some(bytes).ok_or_else(|| AgentError::Malformed {
        method,
        expected: format!("{} lower-case hex digits in {field}", 2 * N),
        found: printable(text),
    })
}

/// Decodes hex. Errors never quote the value, which is long and may come from the same object as a key.
fn bytes_of(method: &'static str, field: &str, text: &str) -> Result<Vec<u8>, AgentError> {
    let malformed = |found| AgentError::Malformed {
        method,
        expected: format!("lower-case hex in {field}"),
        found,
    };
    if let Some(at) = text.bytes().position(|byte| !is_lower_hex_digit(byte)) {
        return Err(malformed(format!(
            "another character at position {at} of {}",
            text.len()
        )));
    }
    hex::decode(text).map_err(|_| malformed(format!("an odd number of digits, {}", text.len())))
}

fn is_lower_hex(text: &str) -> bool {
    text.bytes().all(is_lower_hex_digit)
}

fn is_lower_hex_digit(byte: u8) -> bool {
    matches!(byte, b'0'..=b'9' | b'a'..=b'f')
}
