//! Writes a CVM's variables for its provider. No error quotes a value.

use crate::file::Kind;
use anyhow::{Result, ensure};
use std::collections::BTreeMap;

pub(super) type Variables = BTreeMap<String, String>;

/// dstack's guest refuses encrypted variables of more than 256 KiB. Encryption and the gateway's domain take the rest.
const BYTES_MAX: usize = 255 << 10;
/// The JSON around each name and value.
const PAIR_BYTES: usize = 26;

/// Fails unless every copy would get each value as it is.
///
/// No quoting works: `phala deploy` removes quotes and comments, but `phala instances add` keeps them.
/// dstack's guest passes backslashes on to systemd, which reads them as escapes.
pub(super) fn write(variables: &Variables, provider: Kind) -> Result<String> {
    let (mut text, mut bytes) = (String::new(), 0);
    for (name, value) in variables {
        let has_syntax =
            provider == Kind::Phala && (value.contains('#') || value.starts_with(['"', '\'', '`']));
        ensure!(
            value.trim() == value
                && !value.contains(|c: char| c == '\\' || c.is_control())
                && !has_syntax,
            "the provider would change the value of {name}. Use one without backslashes, line breaks and outer spaces, \
             and on Phala without # and outer quotes"
        );
        bytes += name.len() + serde_json::to_string(value)?.len() + PAIR_BYTES;
        text += &format!("{name}={value}\n");
    }
    ensure!(
        bytes <= BYTES_MAX,
        "the variables and files have more than {} KiB. Copy large files into an image",
        BYTES_MAX >> 10
    );
    Ok(text)
}
