//! Decodes a call's arguments from JSON, protobuf or a query string, and encodes the response to match.
//!
//! The decoders accept the same input as a real agent and return the same error messages. JSON and protobuf use the
//! agent's libraries (serde_json, prost). The query parser imitates serde_qs.

use super::Answer;
use prost::Message;
use serde::{Serialize, de::DeserializeOwned};

/// Where the arguments of a call come from.
#[derive(Clone, Copy)]
pub(crate) enum Arguments<'a> {
    /// JSON body of a POST. An empty body means default values.
    Json(&'a [u8]),
    /// Protobuf message of a POST.
    Protobuf(&'a [u8]),
    /// Undecoded query string of a GET.
    Query(&'a str),
}

impl Arguments<'_> {
    /// Decodes the arguments into a method's request type.
    pub(crate) fn read<T: DeserializeOwned + Message + Default>(&self) -> Result<T, String> {
        match *self {
            Self::Json([]) => Ok(T::default()),
            Self::Json(text) => serde_json::from_slice(text).map_err(|error| refusal(&error, text)),
            Self::Protobuf(bytes) => T::decode(bytes).map_err(|error| error.to_string()),
            Self::Query(query) => super::query::read(query),
        }
    }

    /// Encodes a response: protobuf for a protobuf request, otherwise JSON.
    pub(crate) fn encode<T: Serialize + Message>(&self, answer: &T) -> Answer {
        match self {
            Self::Json(_) | Self::Query(_) => {
                serde_json::to_vec(answer).map_err(|error| error.to_string())
            }
            Self::Protobuf(_) => Ok(answer.encode_to_vec()),
        }
    }
}

/// Formats a JSON error as the real agent does. For invalid UTF-8 in a string, our version of serde_json reports the
/// first bad byte, but the real agent reports the end of the string.
fn refusal(error: &serde_json::Error, text: &[u8]) -> String {
    let message = error.to_string();
    let Some((what, _)) = message
        .split_once(" at line ")
        .filter(|(what, _)| *what == "invalid unicode code point")
    else {
        return message;
    };
    let mut lines = text.split(|byte| *byte == b'\n');
    let line = lines
        .nth(error.line().saturating_sub(1))
        .unwrap_or_default();
    let mut escaped = false;
    let end = line.iter().enumerate().position(|(at, byte)| {
        let ends = *byte == b'"' && !escaped && at >= error.column();
        escaped = *byte == b'\\' && !escaped;
        ends
    });
    let column = end.map_or(error.column(), |at| at + 1);
    format!("{what} at line {} column {column}", error.line())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::messages::GetKeyArgs;

    #[test]
    fn invalid_utf8_is_reported_at_the_end_of_the_string() {
        for (text, column) in [
            (&b"{\"path\":\"\xff\"}"[..], 11),
            (b"{\"path\":\"a\xffbc\"}", 14),
            (b"{\"path\":\"a\xff\\\"c\"}", 15),
            (b"{\"path\":\"a\\\\\xff\\\\\"}", 16),
        ] {
            let error = Arguments::Json(text).read::<GetKeyArgs>().unwrap_err();
            let expected = format!("invalid unicode code point at line 1 column {column}");
            assert_eq!(error, expected, "{}", text.escape_ascii());
        }
    }
}
