//! Parsers for hex, addresses and URLs as users type them.

use crate::output::warn_once;
use synod_wire::Hash;

/// Why a text is not the expected hex.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum BadHex {
    #[error("not hex: {0}")]
    Digits(hex::FromHexError),
    #[error("expected {expected} bytes ({} hex digits), found {found} bytes", 2 * .expected)]
    Length { expected: usize, found: usize },
}

/// Hex in either case, with or without `0x`.
pub fn typed_hex(text: &str) -> Result<Vec<u8>, BadHex> {
    let text = synod_input::word(text);
    hex::decode(text.strip_prefix("0x").unwrap_or(&text)).map_err(BadHex::Digits)
}

pub fn fixed<const N: usize>(text: &str) -> Result<[u8; N], BadHex> {
    let bytes = typed_hex(text)?;
    let found = bytes.len();
    <[u8; N]>::try_from(bytes).map_err(|_| BadHex::Length { expected: N, found })
}

/// An address that a command only compares. Earlier releases accepted a wrong checksum, also in measured command lines.
pub fn address_or_warn(text: &str) -> Result<[u8; 20], BadHex> {
    fixed(text).inspect(|_| warn_of_checksums(text))
}

pub fn warn_of_checksums(text: &str) {
    for why in synod_input::wrong_checksums(text) {
        warn_once(format!("warning: {why}"));
    }
}

/// Parses 32 bytes of hex.
pub fn hash(text: &str) -> Result<Hash, &'static str> {
    let hash = synod_input::word(text).parse();
    hash.map_err(|_| "not a 32-byte hash. Write 64 hex digits, with or without 0x")
}

/// Puts `scheme` in front of `HOST:PORT`. As in etcd, an empty host is this machine. Any other text stays as it is.
pub fn with_scheme(text: &str, scheme: &str) -> String {
    let (scheme, rest) = text.split_once("://").unwrap_or((scheme, text));
    if rest.starts_with(':') {
        return format!("{scheme}://127.0.0.1{rest}");
    }
    let authority = text.split(['/', '?', '#']).next().unwrap_or_default();
    let port = authority.rsplit_once(':').map(|(_, port)| port);
    match port.is_some_and(|port| port.parse::<u16>().is_ok()) {
        true => format!("{scheme}://{text}"),
        false => text.to_owned(),
    }
}
