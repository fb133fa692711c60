//! The `traceparent` header, version 00 of W3C Trace Context (Recommendation of 2021-11-23, section 3.2). Synod logs
//! and forwards a client's trace context, and never creates or changes one.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// `00-<trace>-<parent>-<flags>`.
const LEN: usize = 55;

/// A parsed `traceparent` header.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TraceContext {
    trace: [u8; 16],
    parent: [u8; 8],
    flags: u8,
}

/// The text is not a valid `traceparent`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid traceparent; write 00-<32 hex digits>-<16 hex digits>-<2 hex digits> in lower case, with non-zero ids"
)]
pub struct BadTraceContext;

impl TraceContext {
    /// The trace id in hex, shared by all the work that one client request causes.
    pub fn trace(&self) -> String {
        hex::encode(self.trace)
    }

    /// The id of the caller's span, in hex.
    pub fn parent(&self) -> String {
        hex::encode(self.parent)
    }
}

impl FromStr for TraceContext {
    type Err = BadTraceContext;

    /// Reads only the version 00 fields of a later version, as the Recommendation requires.
    fn from_str(text: &str) -> Result<Self, BadTraceContext> {
        let (known, more) = text.split_at_checked(LEN).ok_or(BadTraceContext)?;
        let parts: Vec<&str> = known.split('-').collect();
        let [version, trace, parent, flags] = parts.as_slice() else {
            return Err(BadTraceContext);
        };
        let version = octets::<1>(version)?;
        let more_is_fine = match version {
            [0] => more.is_empty(),
            [0xff] => false,
            _ => more.is_empty() || more.starts_with('-'),
        };
        let [flags] = octets::<1>(flags)?;
        let context = Self {
            trace: octets(trace)?,
            parent: octets(parent)?,
            flags,
        };
        let is_named = context.trace != [0; 16] && context.parent != [0; 8];
        (more_is_fine && is_named)
            .then_some(context)
            .ok_or(BadTraceContext)
    }
}

/// Decodes lower-case hex. Upper case is refused, because other tools would not recognise it as the same id.
fn octets<const N: usize>(text: &str) -> Result<[u8; N], BadTraceContext> {
    let small = |c: u8| c.is_ascii_digit() || (b'a'..=b'f').contains(&c);
    let mut octets = [0; N];
    let read = hex::decode_to_slice(text, &mut octets);
    (read.is_ok() && text.bytes().all(small))
        .then_some(octets)
        .ok_or(BadTraceContext)
}

impl fmt::Display for TraceContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { flags, .. } = self;
        write!(f, "00-{}-{}-{flags:02x}", self.trace(), self.parent())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The Recommendation's own example.
    const EXAMPLE: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    #[test]
    fn traceparent_round_trips() {
        let context: TraceContext = EXAMPLE.parse().unwrap();
        assert_eq!(context.to_string(), EXAMPLE);
        assert_eq!(context.trace(), "4bf92f3577b34da6a3ce929d0e0e4736");
        assert_eq!(context.parent(), "00f067aa0ba902b7");
        let later = format!("cc{}-what-comes-then", &EXAMPLE[2..]);
        assert_eq!(later.parse(), Ok(context), "a version of tomorrow");
    }

    #[test]
    fn invalid_traceparent_is_refused() {
        let zero = "0".repeat(32);
        for bad in [
            "",
            "00",
            &EXAMPLE[..54],
            &format!("{EXAMPLE}-"),
            &format!("ff{}", &EXAMPLE[2..]),
            &format!("cc{}x", &EXAMPLE[2..]),
            &EXAMPLE.to_uppercase(),
            &EXAMPLE.replace("4bf92f3577b34da6a3ce929d0e0e4736", &zero),
            &EXAMPLE.replace("00f067aa0ba902b7", &zero[..16]),
            &EXAMPLE.replace('-', "_"),
            &EXAMPLE.replacen("4b", "ä", 1),
            &EXAMPLE.replacen("00-4", "004-", 1),
        ] {
            assert_eq!(bad.parse::<TraceContext>(), Err(BadTraceContext), "{bad}");
        }
    }
}
