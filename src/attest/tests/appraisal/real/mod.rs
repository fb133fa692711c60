//! Loads real quotes, logs and collateral from the test vectors, unmodified. If they are missing, a test is skipped
//! with a notice, or fails in CI.

use crate::vectors;
use serde_json::Value;
use synod_attest::Endorsements;

/// A collateral and a time at which all its parts are valid.
pub type Known = (&'static str, u64);

pub const B0C06F_2025: Known = ("collateral-b0c06f-2025-06.json", 1_750_400_000);
/// The same family, sixteen months later.
pub const B0C06F_2026: Known = ("collateral-b0c06f-2026-10.json", 1_791_500_000);
pub const F90C06F: Known = ("collateral-90c06f-2026-02.json", 1_771_500_000);
pub const F20A06F: Known = ("collateral-20a06f-2025-09.json", 1_758_000_000);

pub const A: &str = "quote-a-v4.bin";
pub const B: &str = "quote-b-v5-td15.bin";
pub const C: &str = "quote-c-v5-td15ex.bin";
pub const D: &str = "quote-d-v4.hex";
pub const E: &str = "quote-e-v4-below-min-tcb.hex";
pub const F: &str = "dstack-f-getquote.json";
pub const G: &str = "dstack-g-lite-getquote.json";
pub const H: &str = "dstack-h-simulator-getquote.json";
pub const I: &str = "dstack-i-rtmr3-report.json";
/// dstack 0.6.1 on Phala Cloud.
pub const PHALA: &str = "../dstack-0.6/phala-0.6.1-mrconfig3-getquote.json";

/// What a guest answered to `GetQuote`.
pub struct Guest {
    pub quote: Vec<u8>,
    pub event_log: String,
    pub vm_config: Option<String>,
}

/// Bytes of a file.
pub fn bytes(test: &str, file: &str) -> Option<Vec<u8>> {
    vectors::bytes(test, &format!("tdx/{file}"))
}

/// The quote in a file: bytes, hex, or the field of a `GetQuote` answer.
pub fn quote(test: &str, file: &str) -> Option<Vec<u8>> {
    if file.ends_with(".json") {
        return Some(guest(test, file)?.quote);
    }
    let bytes = bytes(test, file)?;
    Some(if file.ends_with(".hex") {
        let text = String::from_utf8(bytes).unwrap();
        hex::decode(text.trim().trim_start_matches("0x")).unwrap()
    } else {
        bytes
    })
}

/// A whole answer.
pub fn guest(test: &str, file: &str) -> Option<Guest> {
    let json = vectors::json(test, &format!("tdx/{file}"))?;
    Some(Guest {
        quote: hex::decode(vectors::text(&json, "quote")).unwrap(),
        event_log: match &json["event_log"] {
            Value::String(text) => text.clone(),
            list => list.to_string(),
        },
        vm_config: json["vm_config"].as_str().map(str::to_owned),
    })
}

/// A collateral; a PCK chain in it is there in the file and dropped by the parser.
pub fn collateral(test: &str, file: &str) -> Option<Endorsements> {
    let text = String::from_utf8(bytes(test, file)?).unwrap();
    Some(Endorsements::parse(&text).unwrap())
}
