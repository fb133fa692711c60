//! By which name somebody else's tracing knows a request: `traceparent`, version 00 of W3C Trace Context (Recommendation of 2021-11-23, section 3.2).
//! Synod makes no such names and changes none: it writes them into its log and passes them on.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// `00-<trace>-<parent>-<flags>`.
const LEN: usize = 55;

/// Whose request this is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TraceContext {
    trace: [u8; 16],
    parent: [u8; 8],
    flags: u8,
}

/// Nothing that the Recommendation lets anybody read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid traceparent; write 00-<32 hex digits>-<16 hex digits>-<2 hex digits> in lower case, with non-zero ids"
)]
pub struct BadTraceContext;

impl TraceContext {
    /// The same for all that one request of a client brings about, wherever it happens.
    pub fn trace(&self) -> String {
        hex::encode(self.trace)
    }

    /// Who asked us, in that trace.
    pub fn parent(&self) -> String {
        hex::encode(self.parent)
    }
}

impl FromStr for TraceContext {
    type Err = BadTraceContext;

    /// A later version is read as far as version 00 goes, as the Recommendation wants it.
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

/// Capital letters are refused: others would not recognise the same name.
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
    fn a_name_is_passed_on_as_it_came() {
        let context: TraceContext = EXAMPLE.parse().unwrap();
        assert_eq!(context.to_string(), EXAMPLE);
        assert_eq!(context.trace(), "4bf92f3577b34da6a3ce929d0e0e4736");
        assert_eq!(context.parent(), "00f067aa0ba902b7");
        let later = format!("cc{}-what-comes-then", &EXAMPLE[2..]);
        assert_eq!(later.parse(), Ok(context), "a version of tomorrow");
    }

    #[test]
    fn what_names_nobody_is_refused() {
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
