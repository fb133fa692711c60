//! Recognises the format of the evidence: a node's evidence document, a guest agent's `GetQuote` or `Attest` response,
//! an RA-TLS certificate, or a bare quote. Quotes and attestations may be binary or hex.

use super::attestation::{self, Attestation, is_attestation};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;
use sha2::{Digest, Sha256};
use synod_agent::printable;
use synod_attest::document::{DOCUMENT_MAX, Document, DocumentRefused, VERSION};
use synod_attest::{Endorsements, Evidence, quote};
use synod_net::certificate::{RaTls, RaTlsEvidence};

/// Bytes of an unknown file that an error shows.
const SHOWN_LEN: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    Document,
    GetQuote,
    Attest,
    Certificate,
    BareQuote,
}

impl Format {
    /// The value of `format` in the JSON output.
    pub(super) fn code(self) -> &'static str {
        match self {
            Self::Document => "document",
            Self::GetQuote => "get_quote",
            Self::Attest => "attest",
            Self::Certificate => "certificate",
            Self::BareQuote => "quote",
        }
    }

    pub(super) fn description(self) -> &'static str {
        match self {
            Self::Document => "a node's evidence document",
            Self::GetQuote => "a guest agent's GetQuote response",
            Self::Attest => "a guest agent's Attest response",
            Self::Certificate => "an RA-TLS certificate, whose key the quote must name",
            Self::BareQuote => "a bare quote: partial evidence, which is always refused",
        }
    }
}

/// Evidence that is not verified yet.
pub(super) enum Subject {
    Document(Box<Document>),
    /// Evidence from a guest agent. Its copy of the report data is ignored: the quote has the signed one.
    Response(Format, Attestation),
    /// With the report data that binds the certificate's key.
    Certificate(Attestation, [u8; 64]),
}

/// The fields of both responses. Others are ignored.
#[derive(Deserialize)]
struct ResponseJson {
    /// Only evidence documents have it.
    version: Option<IgnoredAny>,
    quote: Option<Box<RawValue>>,
    event_log: Option<Box<RawValue>>,
    vm_config: Option<Box<RawValue>>,
    attestation: Option<Box<RawValue>>,
}

impl Subject {
    pub(super) fn read(bytes: &[u8]) -> Result<Self, DocumentRefused> {
        if bytes.len() > DOCUMENT_MAX {
            return Err(DocumentRefused::TooLong(bytes.len()));
        }
        // A binary quote may look like UTF-16, so the decoded text is used only if it is JSON or hex.
        let decoded = synod_input::text(bytes);
        let text = decoded.as_deref().map_or(bytes, str::as_bytes).trim_ascii();
        if text.starts_with(b"{") {
            return Self::json(text);
        }
        // `jq .quote` keeps the quotation marks
        let unquoted = decoded.as_deref().map(synod_input::value);
        let text = unquoted.map_or(text, str::as_bytes);
        if !is_hex(text) {
            return Self::binary(bytes, text);
        }
        let bytes = from_hex("the file", text)?;
        Self::binary(&bytes, &bytes)
    }

    /// Like [`Self::read`], but a file that holds only a quote does not parse unless that quote does.
    /// Only a file may be a certificate, because nothing ties one to the node that serves it.
    pub(super) fn read_file(bytes: &[u8]) -> anyhow::Result<Self> {
        // Quotes and evidence documents contain PEM too.
        let is_pem = |text: &String| {
            text.contains("-----BEGIN CERTIFICATE-----")
                && !text.contains('\0')
                && !text.trim_start().starts_with('{')
        };
        let certificate = match synod_input::text(bytes).ok().filter(is_pem) {
            Some(text) => Some(RaTls::from_pem(&text)),
            None => matches!(bytes, [0x30, 0x81..=0x83, ..]).then(|| RaTls::from_der(bytes)),
        };
        if let Some(it) = certificate.transpose()? {
            let attestation = match it.evidence {
                RaTlsEvidence::Attestation(bytes) => attestation::decode(&bytes)?,
                RaTlsEvidence::Separate { quote, event_log } => Attestation {
                    quote,
                    event_log,
                    ..Attestation::default()
                },
            };
            return Ok(Self::Certificate(attestation, it.report_data));
        }
        let subject = Self::read(bytes).map_err(|why| match why {
            DocumentRefused::Json(cause) => anyhow::anyhow!(cause),
            DocumentRefused::TooLong(_) | DocumentRefused::Hash { .. } => why.into(),
        })?;
        if subject.format() == Format::BareQuote {
            quote::parse(subject.quote())?;
        }
        Ok(subject)
    }

    fn json(text: &[u8]) -> Result<Self, DocumentRefused> {
        let json: ResponseJson = serde_json::from_slice(text).map_err(|why| {
            DocumentRefused::Json(format!("invalid JSON: {}", printable(&why.to_string())))
        })?;
        if json.version.is_none() {
            return match json.quote.is_some() || json.attestation.is_some() {
                true => Self::response(json),
                false => Err(unsupported("JSON without version, quote or attestation")),
            };
        }
        Document::parse(text).map(|document| Self::Document(Box::new(document)))
    }

    pub(super) fn format(&self) -> Format {
        match self {
            Self::Document(_) => Format::Document,
            Self::Response(format, _) => *format,
            Self::Certificate(..) => Format::Certificate,
        }
    }

    /// Parts of the evidence for which there is no check.
    pub(super) fn ignored(&self) -> Vec<&'static str> {
        let has_tpm_quote =
            matches!(self, Self::Response(_, it) | Self::Certificate(it, _) if it.has_tpm_quote);
        let issuer =
            (self.format() == Format::Certificate).then_some("certificate's issuer and fields");
        has_tpm_quote
            .then_some("TPM quote")
            .into_iter()
            .chain(issuer)
            .collect()
    }

    pub(super) fn quote(&self) -> &[u8] {
        match self {
            Self::Document(document) => &document.quote,
            Self::Response(_, response) | Self::Certificate(response, _) => &response.quote,
        }
    }

    /// Collateral that came along.
    pub(super) fn endorsements(&self) -> Option<&Endorsements> {
        match self {
            Self::Document(document) => document.endorsements.as_ref(),
            Self::Response(..) | Self::Certificate(..) => None,
        }
    }

    /// With the compose text that it has to run, if one was given.
    pub(super) fn evidence<'a>(&'a self, compose: Option<&'a str>) -> Evidence<'a> {
        let shown = match self {
            Self::Document(document) => document.evidence(),
            Self::Response(_, response) | Self::Certificate(response, _) => Evidence {
                quote: &response.quote,
                event_log: &response.event_log,
                compose: None,
                vm_config: response.vm_config.as_deref(),
                statement: None,
                key_chain: None,
            },
        };
        Evidence {
            compose: compose.or(shown.compose),
            ..shown
        }
    }

    fn response(json: ResponseJson) -> Result<Self, DocumentRefused> {
        let quote = hex_field("quote", json.quote.as_deref())?;
        // some agents return both fields, and leave `quote` empty if the platform is not TDX
        if quote.is_empty() && json.attestation.is_some() {
            return Self::attest(&hex_field("attestation", json.attestation.as_deref())?);
        }
        let Some(event_log) = embedded_json(json.event_log.as_deref()) else {
            return Ok(Self::bare(quote));
        };
        let response = Attestation {
            quote,
            event_log,
            vm_config: embedded_json(json.vm_config.as_deref()),
            has_tpm_quote: false,
        };
        Ok(Self::Response(Format::GetQuote, response))
    }

    /// An error for an unknown format shows the start of `shown`.
    fn binary(bytes: &[u8], shown: &[u8]) -> Result<Self, DocumentRefused> {
        match bytes {
            // any version and ECDSA key type, so that the quote parser can name the unsupported field
            [1..=0x1f, 0, 2 | 3, 0, ..] => Ok(Self::bare(bytes.to_vec())),
            _ if is_attestation(bytes) => Self::attest(bytes),
            _ => Err(unknown(shown)),
        }
    }

    fn attest(bytes: &[u8]) -> Result<Self, DocumentRefused> {
        let decoded =
            attestation::decode(bytes).map_err(|why| DocumentRefused::Json(why.to_string()))?;
        Ok(Self::Response(Format::Attest, decoded))
    }

    fn bare(quote: Vec<u8>) -> Self {
        let response = Attestation {
            quote,
            ..Attestation::default()
        };
        Self::Response(Format::BareQuote, response)
    }
}

fn unknown(bytes: &[u8]) -> DocumentRefused {
    let start = bytes.get(..SHOWN_LEN).unwrap_or(bytes);
    let found = match std::str::from_utf8(start.trim_ascii()) {
        _ if bytes.trim_ascii().is_empty() => "the file is empty".to_owned(),
        Ok(text) if !text.contains(char::is_control) => {
            format!("unknown format that begins with \"{}\"", printable(text))
        }
        _ => format!(
            "unknown format that begins with the bytes {}",
            hex::encode(start)
        ),
    };
    unsupported(&found)
}

fn unsupported(found: &str) -> DocumentRefused {
    DocumentRefused::Json(format!(
        "{found}. The supported formats are evidence documents (version {VERSION}), GetQuote responses, Attest \
         responses (version 0 or 1), RA-TLS certificates and TDX quotes (version 4 or 5)"
    ))
}

/// The digits of hex text, without white space and without a leading `0x`.
fn digits(text: &[u8]) -> impl Iterator<Item = u8> {
    let text = match text.trim_ascii() {
        [b'0', b'x' | b'X', rest @ ..] => rest,
        text => text,
    };
    text.iter().copied().filter(|c| !c.is_ascii_whitespace())
}

/// Decided by the start, so that a damaged hex file gets an error about its hex.
fn is_hex(text: &[u8]) -> bool {
    digits(text).take(8).filter(u8::is_ascii_hexdigit).count() == 8
}

fn from_hex(field: &str, text: &[u8]) -> Result<Vec<u8>, DocumentRefused> {
    hex::decode(digits(text).collect::<Vec<_>>()).map_err(|why| {
        DocumentRefused::Json(format!(
            "{field} is not hex: {}",
            printable(&why.to_string())
        ))
    })
}

/// Empty if the field is absent.
fn hex_field(name: &str, value: Option<&RawValue>) -> Result<Vec<u8>, DocumentRefused> {
    let text: String = serde_json::from_str(value.map_or("\"\"", RawValue::get))
        .map_err(|_| DocumentRefused::Json(format!("field {name} is not a hex string")))?;
    from_hex(&format!("field {name}"), text.as_bytes())
}

/// The agent returns JSON inside a string; SDKs and other tools often save it unwrapped.
fn embedded_json(value: Option<&RawValue>) -> Option<String> {
    let raw = value?.get();
    let text = serde_json::from_str(raw).unwrap_or_else(|_| raw.to_owned());
    Some(text).filter(|text| !text.is_empty())
}

pub(super) fn hash(bytes: &[u8]) -> [u8; 32] {
    Sha256::digest(bytes).into()
}
