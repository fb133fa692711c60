//! Access control for clients on other machines.
//!
//! A LAN request must carry a key at the start of its path, `/class/<64 hex digits>`. This keeps out other people on
//! the network, and clients of another class that use the wrong address. It does not stop eavesdroppers, because the
//! path is sent in clear text. The key is derived from the class code and grants access only to a development chain,
//! whose account keys are public anyway.
//!
//! Loopback requests need no key, but a wrong one is rejected there too. Keys are compared in constant time, and a
//! request is rejected before its body is read.

use alloy::primitives::hex;
use alloy::signers::k256::elliptic_curve::subtle::ConstantTimeEq as _;
use alloy::signers::k256::elliptic_curve::zeroize::Zeroizing;
use serde_json::json;

const PREFIX: &str = "/class/";
const HEX_LEN: usize = 64;
/// JSON-RPC leaves -32000 to -32099 to servers.
const CODE: i64 = -32_001;

/// The URL path that carries this key: `/class/<64 hex digits>`. It is as secret as the key.
pub fn door_path(key: &[u8; 32]) -> String {
    format!("{PREFIX}{}", hex::encode(key))
}

/// The access key and the response to `GET /world`. It has no `Debug`, and the key is zeroized on drop.
pub struct Door {
    key: Zeroizing<[u8; 32]>,
    world: String,
}

/// The result of checking a request path for the key.
#[derive(PartialEq, Eq)]
pub(crate) enum Passage<'a> {
    /// The path has no key. Holds the unchanged path.
    Keyless(&'a str),
    /// The key is wrong or malformed.
    Wrong,
    /// The key is correct. Holds the rest of the path.
    Open(&'a str),
}

impl Door {
    /// Requires `key` for access. `world` is the JSON response to `GET /world`.
    pub fn new(key: [u8; 32], world: String) -> Self {
        Self {
            key: Zeroizing::new(key),
            world,
        }
    }

    /// The response to `GET /world`.
    pub(crate) fn world(&self) -> &str {
        &self.world
    }

    /// Checks the key in a request path.
    pub(crate) fn passage<'a>(&self, path: &'a str) -> Passage<'a> {
        let Some(behind) = path.strip_prefix(PREFIX) else {
            return Passage::Keyless(path);
        };
        let end = behind.find('/').unwrap_or(behind.len());
        let (given, rest) = behind.split_at(end);
        let mut key = Zeroizing::new([0; 32]);
        // Require exactly 64 digits, because the decoder would also accept the same key with a `0x` prefix.
        if given.len() != HEX_LEN || hex::decode_to_slice(given, &mut *key).is_err() {
            return Passage::Wrong;
        }
        if bool::from(key.ct_eq(&*self.key)) {
            Passage::Open(rest)
        } else {
            Passage::Wrong
        }
    }
}

/// Formats a rejection as a JSON-RPC error, so that every client displays it.
pub(crate) fn turned_away(cause: &str) -> String {
    let message = format!(
        "this development chain needs its class code, but {cause}; \
         use the command that synod devnet printed, which ends in --class <words>"
    );
    json!({ "jsonrpc": "2.0", "id": null, "error": { "code": CODE, "message": message } })
        .to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_key_grants_access() {
        let door = Door::new([0xab; 32], String::new());
        let path = door_path(&[0xab; 32]);
        assert!(door.passage(&path) == Passage::Open(""));
        assert!(door.passage(&path.to_uppercase().replace("CLASS", "class")) == Passage::Open(""));
        assert!(door.passage(&format!("{path}/world")) == Passage::Open("/world"));
        assert!(door.passage("/") == Passage::Keyless("/"));
        assert!(door.passage("/class") == Passage::Keyless("/class"));
        let wrong = [
            door_path(&[0xac; 32]),
            path[..path.len() - 1].to_owned(),
            format!("{path}0"),
            path.replace("/class/", "/class/0x"),
            path.replace("/class/ab", "/class/0x"),
            "/class/".to_owned(),
            "/class//".to_owned(),
            format!("/class/{}", "\u{20ac}".repeat(64)),
        ];
        for path in wrong {
            assert!(door.passage(&path) == Passage::Wrong, "{path}");
        }
        for bit in 0..256 {
            let mut key = [0xab; 32];
            key[bit / 8] ^= 1 << (bit % 8);
            assert!(
                door.passage(&door_path(&key)) == Passage::Wrong,
                "bit {bit}"
            );
        }
    }
}
