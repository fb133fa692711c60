//! Parses a server's responses: signed JSON, certificate chains in headers, and revocation lists.
//!
//! A signed object is copied byte for byte and never re-serialized, because its signature covers the order of keys, the
//! whitespace and the spelling of numbers.

use crate::facts::{Unreadable, revocation_list, unreadable};
use serde::Deserialize;
use serde_json::value::RawValue;

/// The size limit of a certificate chain. Intel's have about 2,000 bytes.
const CHAIN_MAX: usize = 16 * 1024;

/// A signed text, and its signature in hex.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Signed {
    pub text: String,
    pub signature: String,
}

/// `{"tcbInfo":{…},"signature":"…"}`.
pub(crate) fn tcb_info(body: &[u8]) -> Result<Signed, Unreadable> {
    #[derive(Deserialize)]
    struct Envelope<'a> {
        #[serde(borrow, rename = "tcbInfo")]
        text: &'a RawValue,
        signature: String,
    }
    let read: Result<Envelope<'_>, _> = serde_json::from_slice(body);
    signed(read.map(|it| (it.text, it.signature)), "tcbInfo")
}

/// `{"enclaveIdentity":{…},"signature":"…"}`.
pub(crate) fn qe_identity(body: &[u8]) -> Result<Signed, Unreadable> {
    #[derive(Deserialize)]
    struct Envelope<'a> {
        #[serde(borrow, rename = "enclaveIdentity")]
        text: &'a RawValue,
        signature: String,
    }
    let read: Result<Envelope<'_>, _> = serde_json::from_slice(body);
    signed(read.map(|it| (it.text, it.signature)), "enclaveIdentity")
}

fn signed(
    read: Result<(&RawValue, String), serde_json::Error>,
    name: &str,
) -> Result<Signed, Unreadable> {
    let expected = format!("{{\"{name}\":{{…}},\"signature\":128 hex digits}}");
    let (text, signature) = read.map_err(|why| unreadable(&expected, &why.to_string()))?;
    if !text.get().starts_with('{') {
        return Err(unreadable(&expected, text.get()));
    }
    if hex::decode_to_slice(&signature, &mut [0; 64]).is_err() {
        return Err(unreadable(&expected, &signature));
    }
    Ok(Signed {
        text: text.get().to_owned(),
        signature,
    })
}

/// Returns a revocation list as hex-encoded DER. The PCS sends DER, and a PCCS sends hex.
pub(crate) fn crl(body: &[u8]) -> Result<String, Unreadable> {
    // The first byte of DER. Hex would start with the characters "30".
    const SEQUENCE: u8 = 0x30;
    let expected = "a revocation list as DER, or as hex text of it";
    let der = match body.first() {
        Some(&SEQUENCE) => body.to_vec(),
        _ => hex::decode(body.trim_ascii())
            .map_err(|_| unreadable(expected, &String::from_utf8_lossy(body)))?,
    };
    revocation_list(&der).map_err(|why| unreadable(expected, &why))?;
    Ok(hex::encode(der))
}

/// Decodes a percent-encoded PEM certificate chain from a header.
pub(crate) fn chain(header: &str) -> Result<String, Unreadable> {
    let expected = "a PEM certificate chain with %XX escapes, of at most 16 KiB";
    if header.len() > CHAIN_MAX {
        return Err(unreadable(expected, &format!("{} bytes", header.len())));
    }
    let mut bytes = Vec::with_capacity(header.len());
    let mut rest = header.as_bytes();
    while let Some((first, after)) = rest.split_first() {
        (rest, _) = match (first, after) {
            (b'%', [high, low, after @ ..]) => {
                let mut byte = [0];
                hex::decode_to_slice([*high, *low], &mut byte)
                    .map_err(|_| unreadable(expected, header))?;
                (after, bytes.push(byte[0]))
            }
            (b'%', _) => return Err(unreadable(expected, header)),
            (plain, after) => (after, bytes.push(*plain)),
        };
    }
    match String::from_utf8(bytes) {
        Ok(pem) if pem.is_ascii() && pem.starts_with("-----BEGIN CERTIFICATE-----") => Ok(pem),
        _ => Err(unreadable(expected, header)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn signed_text_is_extracted_byte_for_byte() {
        let text = "{ \"b\" :\t[1.0e+2 ,1E2, -0,\"\\u00e9\\/\u{e9}\"],\r\n\"a\":{}, \"a\": null }";
        let signature = "aB".repeat(64);
        for body in [
            format!("{{\"tcbInfo\":{text},\"signature\":\"{signature}\"}}"),
            format!(" {{ \"signature\" : \"{signature}\",\n \"tcbInfo\" :\n\n {text}\t}}\n"),
            format!("{{\"new\":[{text}],\"tcbInfo\":{text},\"signature\":\"{signature}\"}}"),
        ] {
            let signed = tcb_info(body.as_bytes()).unwrap();
            assert_eq!(signed.text, text);
            assert_eq!(signed.signature, signature);
        }
    }

    #[test]
    fn malformed_envelope_is_refused() {
        let signature = "ab".repeat(64);
        for body in [
            format!("{{\"tcbInfo\":{{}},\"tcbInfo\":{{}},\"signature\":\"{signature}\"}}"),
            format!("{{\"enclaveIdentity\":{{}},\"signature\":\"{signature}\"}}"),
            format!("{{\"tcbInfo\":\"{{}}\",\"signature\":\"{signature}\"}}"),
            format!("{{\"tcbInfo\":[],\"signature\":\"{signature}\"}}"),
            format!("{{\"tcbInfo\":{{}},\"signature\":\"{signature}00\"}}"),
            format!("{{\"tcbInfo\":{{}},\"signature\":\"{signature}\"}}{{}}"),
            "{\"tcbInfo\":{}}".to_owned(),
            "{\"tcbInfo\":{},\"signature\":\"\"}".to_owned(),
            "{\"tcbInfo\":{},\"signature\":7}".to_owned(),
        ] {
            let why = tcb_info(body.as_bytes()).unwrap_err();
            assert!(why.expected.contains("tcbInfo"), "{body}: {why:?}");
        }
    }

    #[test]
    fn a_chain_with_broken_escapes_or_another_content_is_refused() {
        let pem = "-----BEGIN%20CERTIFICATE-----%0Aab%2Bc%2f%0A-----END%20CERTIFICATE-----%0A";
        let read = chain(pem).unwrap();
        assert_eq!(
            read,
            "-----BEGIN CERTIFICATE-----\nab+c/\n-----END CERTIFICATE-----\n"
        );
        let long = format!("{pem}{}", "a".repeat(CHAIN_MAX));
        for broken in [
            "",
            "%",
            "%4",
            "%zz",
            "%C3%28",
            &format!("{pem}%"),
            &format!("{pem}%C3%A9"),
            &pem[1..],
            &long,
        ] {
            assert!(chain(broken).is_err(), "{broken}");
        }
    }

    proptest! {
        // Persistence would create a folder in src/, which would be mistaken for a crate.
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn any_signed_object_is_preserved_exactly(
            keys in prop::collection::vec("[a-z]{0,3}", 0..6),
            blanks in "[ \t\r\n]{0,4}",
            values in prop::collection::vec("-?(0|[1-9][0-9]{0,6})(\\.[0-9]{1,4})?([eE][+-]?[0-9]{1,2})?", 6),
        ) {
            let fields: Vec<String> = keys
                .iter()
                .zip(&values)
                .map(|(key, value)| format!("{blanks}\"{key}\"{blanks}:{value}{blanks}"))
                .collect();
            let text = format!("{{{}}}", fields.join(","));
            let signature = "0".repeat(128);
            let body = format!("{{\"enclaveIdentity\":{blanks}{text}{blanks},\"signature\":\"{signature}\"}}");
            prop_assert_eq!(qe_identity(body.as_bytes()).unwrap().text, text);
        }

        #[test]
        fn arbitrary_responses_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..200), text in ".{0,60}") {
            let _ = (tcb_info(&bytes), qe_identity(&bytes), crl(&bytes), chain(&text));
        }
    }
}
