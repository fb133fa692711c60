//! Converts a response whose status is not 200 to an error.
//!
//! The agent sends JSON with `error` as a string, or that string as protobuf if it fails before reading the content
//! type. Its web framework sends JSON with `error` as an object, or an HTML page. The format is detected from the body.
//!
//! Long runs of hex digits are redacted, because they could be a key. For `GetKey`, digits separated only by spaces or
//! punctuation count as one run, which also hides a list of hex or decimal bytes. Redaction misses a key in another
//! form (base64, or words between its digits) or in pieces of at most 40 digits.

use crate::{AgentError, error::printable};

/// Agents before 0.6 send this with status 400, and later ones with 404.
const UNKNOWN_METHOD: &str = "Service not found: ";
const UNKNOWN_METHOD_STATUS: [u16; 2] = [400, 404];
/// Precedes the title of an HTML page in an error message.
const WEB_PAGE: &str = "a web page, ";
/// The longest run that is shown. It fits any word, an address and an app id.
const HEX_RUN_MAX: usize = 40;

pub(crate) fn refusal(method: &'static str, status: u16, body: &[u8]) -> AgentError {
    let text = words(body);
    let shown = || printable(&without_secrets(&text, method.ends_with("GetKey")));
    if UNKNOWN_METHOD_STATUS.contains(&status) && text.starts_with(UNKNOWN_METHOD) {
        return AgentError::TooOld { method };
    }
    // Every supported agent knows this method, and older ones report it as unknown. Only another server sends a page.
    if (method, status) == ("Version", 404) && text.starts_with(WEB_PAGE) {
        let text = shown();
        return AgentError::OtherServer {
            method,
            status,
            text,
        };
    }
    AgentError::Answered {
        method,
        status,
        text: shown(),
    }
}

/// Extracts the error message from a body in any of the formats.
fn words(body: &[u8]) -> String {
    if let Ok(json) = serde_json::from_slice::<serde_json::Value>(body) {
        return of_json(&json);
    }
    if let Some(text) = of_protobuf(body) {
        return text.to_owned();
    }
    match std::str::from_utf8(body).map(str::trim) {
        Ok("") => "(empty response)".to_owned(),
        Ok(text) => title(text).map_or_else(|| text.to_owned(), |it| format!("{WEB_PAGE}{it:?}")),
        Err(_) => format!("({} bytes of binary data)", body.len()),
    }
}

fn of_json(json: &serde_json::Value) -> String {
    let text = |value: Option<&serde_json::Value>| {
        value
            .and_then(serde_json::Value::as_str)
            .map(ToOwned::to_owned)
    };
    let error = json.get("error");
    let page = |name| text(error.and_then(|page| page.get(name)));
    let framework = match (page("reason"), page("description")) {
        (Some(reason), Some(description)) => Some(format!("{reason}: {description}")),
        (reason, description) => reason.or(description),
    };
    text(error)
        .or(framework)
        .unwrap_or_else(|| "(JSON without an error message)".to_owned())
}

/// Decodes a message whose only field is string 1: `0a`, the length as a varint, and the bytes.
fn of_protobuf(body: &[u8]) -> Option<&str> {
    let (mut rest, mut length) = (body.strip_prefix(&[0x0a])?, 0);
    for shift in [0, 7, 14] {
        let (&byte, more) = rest.split_first()?;
        length |= usize::from(byte & 0x7f) << shift;
        rest = more;
        if byte & 0x80 == 0 {
            return (rest.len() == length)
                .then_some(rest)
                .and_then(|text| std::str::from_utf8(text).ok());
        }
    }
    None
}

/// Title of an HTML page.
fn title(page: &str) -> Option<&str> {
    if !page.starts_with('<') {
        return None;
    }
    let (_, after) = page.split_once("<title>")?;
    let (title, _) = after.split_once("</title>")?;
    Some(title.trim())
}

/// Replaces long runs of hex digits by their length.
fn without_secrets(text: &str, joined: bool) -> String {
    let mut shown = String::new();
    let mut rest = text;
    while let Some(letter) = rest.chars().next() {
        let (length, digits) = run(rest, joined);
        let (piece, after) = rest.split_at(length.max(letter.len_utf8()));
        if digits > HEX_RUN_MAX {
            shown.push_str(&format!("({digits} hex digits)"));
        } else {
            shown.push_str(piece);
        }
        rest = after;
    }
    shown
}

/// Measures the hex run at the start of `text`, as (bytes, hex digits). If `joined`, the run includes separators
/// between digits and `0x` prefixes, which do not count as digits.
fn run(text: &str, joined: bool) -> (usize, usize) {
    let (mut length, mut digits, mut at) = (0, 0, 0);
    while let Some(rest) = text.get(at..) {
        let prefix = rest.starts_with("0x") || rest.starts_with("0X");
        match rest.chars().next() {
            Some(_) if joined && prefix => {
                at += 2;
                length = at;
            }
            Some(letter) if letter.is_ascii_hexdigit() => {
                at += 1;
                digits += 1;
                length = at;
            }
            Some(sign) if joined && digits > 0 && !sign.is_ascii_alphanumeric() => {
                at += sign.len_utf8();
            }
            _ => break,
        }
    }
    (length, digits)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(status: u16, body: &[u8]) -> String {
        match refusal("GetKey", status, body) {
            AgentError::TooOld { .. } => "too old".to_owned(),
            AgentError::Answered { text, .. } => text,
            other => panic!("{other}"),
        }
    }

    #[test]
    fn message_is_extracted_from_each_error_format() {
        for (body, expected) in [
            (
                &b"{\n  \"error\": \"Unsupported algorithm\"\n}"[..],
                "Unsupported algorithm",
            ),
            (
                br#"{"error":{"code":422,"reason":"Unprocessable Entity","description":"no"}}"#,
                "Unprocessable Entity: no",
            ),
            (br#"{"error":{"reason":"Not Found"}}"#, "Not Found"),
            (
                br#"{"error":{"code":404}}"#,
                "(JSON without an error message)",
            ),
            (br#"{"error":null}"#, "(JSON without an error message)"),
            (b"[]", "(JSON without an error message)"),
            (b"\x0a\x15Unsupported algorithm", "Unsupported algorithm"),
            (
                b"<!DOCTYPE html>\n<title>404 Not Found</title><p>long</p>",
                "a web page, \"404 Not Found\"",
            ),
            (b"<html>", "<html>"),
            (b"upstream connect error", "upstream connect error"),
            (b"", "(empty response)"),
            (b" \r\n", "(empty response)"),
            (b"\xff\xfe\x00", "(3 bytes of binary data)"),
        ] {
            assert_eq!(check(400, body), expected, "{body:?}");
        }
    }

    #[test]
    fn an_unknown_method_is_too_old_in_json_and_protobuf_with_400_and_404_only() {
        let json = br#"{"error":"Service not found: GetKey"}"#;
        let protobuf = b"\x0a\x19Service not found: GetKey";
        for (status, expected) in [(400, true), (404, true), (500, false), (413, false)] {
            for body in [&json[..], protobuf] {
                assert_eq!(check(status, body) == "too old", expected, "{status}");
            }
        }
        assert_eq!(check(404, b"Service not found"), "Service not found");
    }

    #[test]
    fn protobuf_is_read_only_if_it_is_exactly_one_text() {
        let long = [&b"\x0a\x80\x01"[..], &[b'x'; 128]].concat();
        assert_eq!(check(400, &long), "x".repeat(128));
        // Too short, too long, an overlong varint, and invalid UTF-8.
        for body in [
            &b"\x0a\x03ab"[..],
            b"\x0a\x03abcd",
            b"\x0a\x80\x80\x80\x00",
            b"\x0a\x01\xff",
        ] {
            assert_eq!(of_protobuf(body), None, "{body:?}");
        }
    }

    #[test]
    fn key_in_an_error_is_redacted() {
        let key = "8e3800142f8df327fdb464017904eaee5a4561c1a72cc14bfeb3e85929c1a134";
        for body in [
            format!(r#"{{"key":"{key}","signature_chain":[]}}"#),
            format!(r#"{{"error":"cannot use {key}!"}}"#),
            format!("\n\u{40}{key}"),
            format!("<title>{key}</title>"),
            key.to_owned(),
            key.to_uppercase(),
            format!("é{key}"),
        ] {
            for status in [201, 400, 500] {
                let text = check(status, body.as_bytes()).to_lowercase();
                assert!(!text.contains(&key[..41]), "{text}");
            }
        }
        let app = "5bb4ff9a3837357f19dc176407a5709c62eb6c56";
        assert_eq!(check(400, app.as_bytes()), app);
    }

    #[test]
    fn get_key_errors_redact_a_key_with_separators() {
        let key = "8e3800142f8df327fdb464017904eaee5a4561c1a72cc14bfeb3e85929c1a134";
        let bytes: Vec<&str> = (0..64).step_by(2).map(|at| &key[at..at + 2]).collect();
        let decimal = bytes.iter().map(|b| u8::from_str_radix(b, 16).unwrap());
        let decimal = decimal.map(|b| b.to_string()).collect::<Vec<_>>();
        for list in [
            bytes.join(" "),
            bytes.join(", "),
            bytes.join(":"),
            bytes.join("\n"),
            bytes.join("·"),
            format!("[0x{}]", bytes.join(", 0x")),
            format!("{} {}", &key[..32], &key[32..]),
            decimal.join(", "),
        ] {
            let text = check(500, format!("no use for {list}!").as_bytes());
            assert!(text.contains("no use for "), "{text}");
            assert!(text.contains(" hex digits)"), "{text}");
            assert!(!text.contains(bytes[30]) && text.len() < 40, "{text}");
        }
        // Words and a single address are not redacted.
        let app = "bad app 0x5bb4ff9a3837357f19dc176407a5709c62eb6c56 is no app, 0xyz 0x0x";
        assert_eq!(check(400, app.as_bytes()), app);
        // Other methods return no key, so only unbroken runs are redacted.
        let list = bytes.join(" ");
        let error = refusal("GetQuote", 500, list.as_bytes()).to_string();
        assert!(error.ends_with(&list), "{error}");
    }

    #[test]
    fn html_404_for_version_means_another_server() {
        let page = b"<title>404 Not Found</title>";
        let error = |method, status, body| refusal(method, status, body).to_string();
        assert!(error("Version", 404, &page[..]).contains("tappd.sock"));
        for other in [
            error("GetKey", 404, page),
            error("Version", 500, page),
            error("Version", 404, br#"{"error":"a web"}"#),
        ] {
            assert!(!other.contains("tappd"), "{other}");
        }
    }
}
