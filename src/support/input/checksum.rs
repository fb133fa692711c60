//! Finds mistyped addresses by the checksum in their letter case (EIP-55). An address in one case has no checksum.

use sha3::{Digest, Keccak256};

/// An address in mixed case that does not match its checksum.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the checksum (EIP-55) of 0x{typed} is wrong, so a digit may be mistyped. Copy the address again. If the digits \
     are right, write 0x{checked}"
)]
pub struct WrongChecksum {
    typed: String,
    checked: String,
}

/// Fails with the first of [`wrong_checksums`].
pub fn checksum(text: &str) -> Result<(), WrongChecksum> {
    wrong_checksums(text).next().map_or(Ok(()), Err)
}

/// Checks each word of 40 hex digits in a value, a list, or a file with `#` comments. The errors repeat those words, so
/// the text must hold no secret.
pub fn wrong_checksums(text: &str) -> impl Iterator<Item = WrongChecksum> {
    let lines = text.lines().filter_map(|line| line.split('#').next());
    let words = lines.flat_map(|line| line.split(|c: char| !c.is_ascii_alphanumeric()));
    words.filter_map(|word| {
        let typed = word
            .strip_prefix("0x")
            .or(word.strip_prefix("0X"))
            .unwrap_or(word);
        let has_checksum = typed.len() == 40
            && typed.bytes().all(|it| it.is_ascii_hexdigit())
            && typed.contains(char::is_uppercase)
            && typed.contains(char::is_lowercase);
        let checked = has_checksum.then(|| with_checksum(typed))?;
        let typed = typed.to_owned();
        (typed != checked).then_some(WrongChecksum { typed, checked })
    })
}

fn with_checksum(digits: &str) -> String {
    let lower = digits.to_ascii_lowercase();
    let hash = Keccak256::digest(&lower);
    let nibbles = hash.iter().flat_map(|byte| [byte >> 4, byte & 0xf]);
    let cased = lower
        .chars()
        .zip(nibbles)
        .map(|(digit, nibble)| match nibble {
            8.. => digit.to_ascii_uppercase(),
            _ => digit,
        });
    cased.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first account of a development chain.
    const GOOD: &str = "0xf39Fd6e51aad88F6F4ce6aB8827279cffFb92266";

    #[test]
    fn only_mixed_case_addresses_outside_comments_are_checked() {
        let bad = GOOD.replace("266", "267");
        for text in [
            GOOD,
            &bad.to_lowercase(),
            &bad.to_uppercase(),
            &format!("{bad}00"),
            &format!("a = 1 # {bad}"),
        ] {
            assert_eq!(checksum(text), Ok(()), "{text}");
        }
        let file = format!("# ids\r\nids = ['{GOOD}',\"{bad}\"]\nroot='{}'", &bad[2..]);
        assert_eq!(wrong_checksums(&file).count(), 2);
        let error = checksum(&GOOD.replace("aB", "ab")).unwrap_err();
        assert!(error.to_string().ends_with(GOOD), "{error}");
    }
}
