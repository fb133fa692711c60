//! Version 4 of Intel's provisioning certification service (PCS) for TDX, serving the one simulated processor family.
//!
//! Paths, parameters, headers and bodies match Intel's. The root CRL is served as a PCCS does, because Intel publishes
//! it elsewhere. Responses match the library's output and the written files byte for byte. They need no secure channel,
//! because verifiers check their signatures.

use crate::{api::query::percent_decode, hardware::Collateral, tcb_updates::Channel, world::World};
use http_body_util::Full;
use hyper::{
    Response, StatusCode,
    body::Bytes,
    header::{CONTENT_TYPE, HeaderName, HeaderValue},
};
use std::time::{SystemTime, UNIX_EPOCH};

/// Maximum number of characters of a parameter that an error repeats.
const FOUND_MAX: usize = 64;
const NUMBER: &str = "tcbEvaluationDataNumber";
const JSON: &str = "application/json";
const CRL: &str = "application/pkix-crl";

/// Handles a request for collateral. Returns `None` if the path is not a PCS route.
pub(crate) fn answer(world: &World, path: &str, query: &str) -> Option<Response<Full<Bytes>>> {
    let answer = match path {
        "/simulator/root" => Ok(root(world)),
        "/sgx/certification/v4/rootcacrl" => {
            let list = hex::encode(world.signed_collateral(now()).root_ca_crl);
            Ok(Given::new(CRL, list.into_bytes()))
        }
        "/sgx/certification/v4/pckcrl" => pck_crl(world, query),
        "/tdx/certification/v4/tcb" => tcb(world, query),
        "/tdx/certification/v4/qe/identity" => {
            evaluation(world, query).map(|collateral| qe_identity(&collateral))
        }
        _ => return None,
    };
    Some(match answer {
        Ok(given) => given.response(),
        Err(refused) => refused.response(),
    })
}

fn qe_identity(collateral: &Collateral) -> Given {
    Given::new(JSON, collateral.qe_identity_body().into_bytes()).with_chain(
        "sgx-enclave-identity-issuer-chain",
        &collateral.qe_identity_issuer_chain,
    )
}

fn tcb(world: &World, query: &str) -> Result<Given, Refused> {
    let known = world.hardware().platform().fmspc;
    let asked = parameter(query, "fmspc").unwrap_or_default();
    let mut fmspc = [0; 6];
    hex::decode_to_slice(&asked, &mut fmspc)
        .map_err(|_| Refused::malformed("fmspc", "12 hex digits", &asked))?;
    if fmspc != known {
        let known = hex::encode_upper(known);
        return Err(Refused::unknown("fmspc", &known, &asked));
    }
    let collateral = evaluation(world, query)?;
    Ok(Given::new(JSON, collateral.tcb_info_body().into_bytes())
        .with_chain("tcb-info-issuer-chain", &collateral.tcb_info_issuer_chain))
}

fn pck_crl(world: &World, query: &str) -> Result<Given, Refused> {
    let known = world.hardware().platform().ca.name();
    let asked = parameter(query, "ca").unwrap_or_default();
    match asked.as_str() {
        ca if ca == known => {}
        "platform" | "processor" => return Err(Refused::unknown("ca", known, &asked)),
        _ => return Err(Refused::malformed("ca", "platform or processor", &asked)),
    }
    let encoding = parameter(query, "encoding").unwrap_or_else(|| "pem".to_owned());
    let collateral = world.signed_collateral(now());
    let given = match encoding.as_str() {
        "der" => Given::new(CRL, collateral.pck_crl),
        "pem" => Given::new(
            "application/x-pem-file",
            pem_rfc7468::encode_string(
                "X509 CRL",
                pem_rfc7468::LineEnding::LF,
                &collateral.pck_crl,
            )
            .expect("a list of one certificate is far below the limit of a text")
            .into_bytes(),
        ),
        _ => return Err(Refused::malformed("encoding", "der or pem", &encoding)),
    };
    Ok(given.with_chain("sgx-pck-crl-issuer-chain", &collateral.pck_crl_issuer_chain))
}

/// The collateral of the requested evaluation, selected by channel or by number.
fn evaluation(world: &World, query: &str) -> Result<Collateral, Refused> {
    let update = parameter(query, "update");
    let number = parameter(query, NUMBER);
    match (update.as_deref(), number) {
        (None | Some("standard"), None) => Ok(world.signed_collateral(now())),
        (Some("early"), None) => Ok(world.early_collateral(now())),
        (None, Some(asked)) => {
            let now = now();
            let [standard, early] = [Channel::Standard, Channel::Early]
                .map(|channel| world.evaluation_number(channel, now).to_string());
            if asked == standard {
                Ok(world.signed_collateral(now))
            } else if asked == early {
                Ok(world.early_collateral(now))
            } else if standard == early {
                Err(Refused::unknown(NUMBER, &standard, &asked))
            } else {
                Err(Refused::unknown(
                    NUMBER,
                    &format!("{standard} or {early}"),
                    &asked,
                ))
            }
        }
        (Some("standard" | "early"), Some(asked)) => {
            Err(Refused::malformed(NUMBER, "nothing beside update", &asked))
        }
        (Some(other), _) => Err(Refused::malformed("update", "standard or early", other)),
    }
}

/// The root certificate and its hash, for configuring verifiers.
fn root(world: &World) -> Given {
    let body = format!(
        r#"{{"simulated":"SIMULATED, NOT INTEL","certificate_sha256":"{}","certificate":"{}"}}"#,
        hex::encode(world.root_certificate_sha256()),
        hex::encode(world.quote_root())
    );
    Given::new(JSON, body.into_bytes())
}

/// A successful response.
struct Given {
    kind: &'static str,
    chain: Option<(&'static str, String)>,
    body: Vec<u8>,
}

impl Given {
    fn new(kind: &'static str, body: Vec<u8>) -> Self {
        Self {
            kind,
            chain: None,
            body,
        }
    }

    fn with_chain(mut self, header: &'static str, pem: &str) -> Self {
        self.chain = Some((header, percent_encode(pem)));
        self
    }

    fn response(self) -> Response<Full<Bytes>> {
        let mut response = Response::new(Full::new(Bytes::from(self.body)));
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(self.kind));
        if let Some((name, chain)) = self.chain {
            let chain = HeaderValue::from_str(&chain).expect("percent-encoded text is ASCII");
            headers.insert(HeaderName::from_static(name), chain);
        }
        response
    }
}

/// An error response.
struct Refused {
    status: StatusCode,
    text: String,
}

impl Refused {
    fn malformed(parameter: &str, expected: &str, found: &str) -> Self {
        Self {
            status: StatusCode::BAD_REQUEST,
            text: told(parameter, expected, found),
        }
    }

    fn unknown(parameter: &str, known: &str, found: &str) -> Self {
        Self {
            status: StatusCode::NOT_FOUND,
            text: told(
                parameter,
                &format!("{known}, all that this simulator has"),
                found,
            ),
        }
    }

    fn response(self) -> Response<Full<Bytes>> {
        let mut response = Response::new(Full::new(Bytes::from(self.text)));
        *response.status_mut() = self.status;
        let kind = HeaderValue::from_static("text/plain; charset=utf-8");
        response.headers_mut().insert(CONTENT_TYPE, kind);
        response
    }
}

fn told(parameter: &str, expected: &str, found: &str) -> String {
    let found: String = found.chars().take(FOUND_MAX).collect();
    format!("expected {expected} for {parameter}, found {found:?}\n")
}

/// The first value of this name in a query.
fn parameter(query: &str, name: &str) -> Option<String> {
    query
        .split('&')
        .filter_map(|pair| pair.split_once('='))
        .find(|(key, _)| *key == name)
        .map(|(_, value)| String::from_utf8_lossy(&percent_decode(value.as_bytes())).into_owned())
}

/// Percent-encodes everything but unreserved characters, as Intel does for PEM in headers.
fn percent_encode(text: &str) -> String {
    text.bytes()
        .map(|byte| match byte {
            b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~' => {
                char::from(byte).to_string()
            }
            _ => format!("%{byte:02X}"),
        })
        .collect()
}

/// Unix seconds; a clock before 1970 counts as 1970.
fn now() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |since| since.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percent_encoding_round_trips() {
        let text = "-----BEGIN X-----\nab+/=\n";
        let encoded = percent_encode(text);
        assert_eq!(encoded, "-----BEGIN%20X-----%0Aab%2B%2F%3D%0A");
        assert_eq!(percent_decode(encoded.as_bytes()), text.as_bytes());
    }

    #[test]
    fn repeated_parameter_uses_its_first_value() {
        let query = "a=1&fmspc=FF%35&fmspc=2&b";
        assert_eq!(parameter(query, "fmspc").unwrap(), "FF5");
        assert_eq!(parameter(query, "b"), None);
    }
}
