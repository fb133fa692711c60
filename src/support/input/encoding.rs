//! Decodes the bytes of a text file: byte order marks, UTF-16 and line endings.

use crate::Error;

/// Decodes UTF-8, or UTF-16 with a byte order mark. It removes the mark, and converts CRLF to LF.
pub fn text(bytes: &[u8]) -> Result<String, Error> {
    Ok(decode(bytes)?.replace("\r\n", "\n"))
}

/// Decodes a file that holds a password or token. It removes a byte order mark and the line endings at the end, and
/// keeps spaces, quotes and letter case. The result is the only copy made, so the caller can zeroize it.
pub fn secret(bytes: &[u8]) -> Result<String, Error> {
    let mut text = decode(bytes)?;
    text.truncate(text.trim_end_matches(['\r', '\n']).len());
    Ok(text)
}

fn decode(bytes: &[u8]) -> Result<String, Error> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    if is_malformed {
        let before = text.split(char::REPLACEMENT_CHARACTER).next();
        let line = before.unwrap_or_default().split('\n').count();
        return Err(Error::Encoding { line });
    }
    Ok(text.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encodings(text: &str) -> Vec<Vec<u8>> {
        let marked = format!("\u{feff}{text}");
        vec![
            text.into(),
            marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            marked.into(),
        ]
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
        assert_eq!(text(b"\xff\xfea\0b"), Err(Error::Encoding { line: 1 }));
        assert_eq!(text(b"\xff\xfe\0\xd8a\0"), Err(Error::Encoding { line: 1 }));
    }
}
