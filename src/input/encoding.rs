//! Decodes the bytes of a text file: byte order marks, UTF-16 and line endings.

use crate::Error;

/// Decodes UTF-8 or UTF-16, removes a byte order mark, and converts CRLF to LF.
pub fn text(bytes: &[u8]) -> Result<String, Error> {
    let text = decode(bytes)?;
    Ok(if text.contains("\r\n") {
        text.replace("\r\n", "\n")
    } else {
        text
    })
}

/// Decodes a file that holds a password or token. It removes a byte order mark and the line endings at the end, and
/// keeps spaces, quotes and letter case. The result is the only copy made, so the caller can zeroize it.
pub fn secret(bytes: &[u8]) -> Result<String, Error> {
    let mut text = decode(bytes)?;
    text.truncate(text.trim_end_matches(['\r', '\n']).len());
    Ok(text)
}

fn decode(bytes: &[u8]) -> Result<String, Error> {
    match bytes {
        [0xef, 0xbb, 0xbf, rest @ ..] => utf8(rest),
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        // Without a mark, UTF-16 is recognised by two ASCII characters at the start. UTF-8 text has no zero bytes.
        [1..=0x7f, 0, 1..=0x7f, 0, ..] => utf16(bytes, u16::from_le_bytes),
        [0, 1..=0x7f, 0, 1..=0x7f, ..] => utf16(bytes, u16::from_be_bytes),
        _ => utf8(bytes),
    }
}

fn utf8(bytes: &[u8]) -> Result<String, Error> {
    str::from_utf8(bytes).map(str::to_owned).map_err(|error| {
        let lines = bytes[..error.valid_up_to()].split(|byte| *byte == b'\n');
        Error::Encoding {
            line: lines.count(),
        }
    })
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, Error> {
    let (pairs, []) = bytes.as_chunks() else {
        return Err(Error::Utf16);
    };
    // A unit takes at most three bytes in UTF-8. Growing the string would leave copies of a secret in memory.
    let mut text = String::with_capacity(pairs.len() * 3);
    for character in char::decode_utf16(pairs.iter().copied().map(unit)) {
        text.push(character.map_err(|_| Error::Utf16)?);
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encodings(text: &str) -> Vec<Vec<u8>> {
        let marked = format!("\u{feff}{text}");
        let both = [text, &marked].map(|text| {
            [
                text.as_bytes().to_vec(),
                text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
                text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            ]
        });
        both.concat()
    }

    #[test]
    fn every_encoding_gives_the_same_text() {
        for bytes in encodings("note = \"Grüße 🌞\"\r\nn = 1\r\n") {
            assert_eq!(text(&bytes).unwrap(), "note = \"Grüße 🌞\"\nn = 1\n");
        }
        assert_eq!(text(b"").unwrap(), "");
    }

    #[test]
    fn a_secret_keeps_spaces_quotes_and_case() {
        for bytes in encodings(" \"Pass Wörd\" \r\n") {
            assert_eq!(secret(&bytes).unwrap(), " \"Pass Wörd\" ");
        }
    }

    #[test]
    fn other_encodings_are_rejected_with_the_line() {
        assert_eq!(text(b"a\nb\nGr\xfc\xdfe"), Err(Error::Encoding { line: 3 }));
        assert_eq!(text(b"\xff\xfea\0b"), Err(Error::Utf16));
        assert_eq!(text(b"\xff\xfe\0\xd8a\0"), Err(Error::Utf16));
    }
}
