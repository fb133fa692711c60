//! The session and sequence number of an increment. A client sends them as headers, or in the body, where a signature
//! covers them.

use crate::http::request::body::{Field, Object};
use crate::http::request::{single_header, truncate};
use axum::http::HeaderMap;
use synod_api::errors::BAD_SESSION;
use synod_api::problem::Problem;
use synod_counter::SessionId;

pub(crate) const HEADERS: [&str; 2] = ["synod-session", "synod-sequence"];
const FIELDS: [&str; 2] = ["session", "sequence"];
/// Characters of the client's input that an error repeats.
const SHOWN_MAX: usize = 40;

/// Identifies one write of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sequenced {
    pub session: SessionId,
    pub sequence: u64,
}

pub(crate) fn from_headers(headers: &HeaderMap) -> Result<Option<Sequenced>, Problem> {
    let [session, sequence] = HEADERS.map(|name| match single_header(headers, name) {
        None if headers.contains_key(name) => Err(bad(&format!(
            "The header {name} is repeated, or is not printable ASCII."
        ))),
        text => Ok(text),
    });
    pair(session?, sequence?)
}

pub(crate) fn from_request(
    headers: &HeaderMap,
    body: &Object,
) -> Result<Option<Sequenced>, Problem> {
    let [session, sequence] = FIELDS.map(|name| body.non_null(name).map(Field::text));
    let in_body = pair(session.as_deref(), sequence.as_deref())?;
    match (from_headers(headers)?, in_body) {
        (Some(_), Some(_)) => Err(bad("The session is in both the headers and the body.")),
        (in_headers, in_body) => Ok(in_headers.or(in_body)),
    }
}

fn pair(session: Option<&str>, sequence: Option<&str>) -> Result<Option<Sequenced>, Problem> {
    match (session, sequence) {
        (None, None) => Ok(None),
        (Some(_), None) => Err(bad("The sequence number is missing.")),
        (None, Some(_)) => Err(bad("The session is missing.")),
        (Some(session), Some(sequence)) => Ok(Some(Sequenced {
            session: id(session)?,
            sequence: synod_input::integer(sequence).map_err(|_| {
                let shown = truncate(sequence, SHOWN_MAX);
                bad(&format!(
                    "The sequence number {shown:?} is not a whole number from 0 to 2^64 - 1."
                ))
            })?,
        })),
    }
}

pub(crate) fn id(text: &str) -> Result<SessionId, Problem> {
    SessionId::parse(synod_input::value(text)).ok_or_else(|| {
        let shown = truncate(text, SHOWN_MAX);
        bad(&format!("The session {shown:?} is not 32 hex digits."))
    })
}

pub(crate) fn bad(why: &str) -> Problem {
    Problem::of(&BAD_SESSION).detail(format!("{why} {}", BAD_SESSION.remedy))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: &str = "0000000000000001a1b2c3d4e5f60718";

    fn read(lines: &[(usize, &str)], body: &str) -> Result<Option<u64>, String> {
        let mut headers = HeaderMap::new();
        for (name, value) in lines {
            headers.append(HEADERS[*name], value.parse().unwrap());
        }
        let body = body.replace("ID", ID);
        let read = from_request(&headers, &Object::parse(&body, &FIELDS).unwrap());
        let read = read.map_err(|problem| problem.body()["code"].to_string())?;
        assert!(read.is_none_or(|it| it.session.to_string() == ID));
        Ok(read.map(|it| it.sequence))
    }

    #[test]
    fn a_session_comes_whole_from_the_headers_or_from_the_body() {
        let (headers, body) = ([(0, ID), (1, "7")], r#"{"session":"ID","sequence":7}"#);
        assert_eq!(read(&[], ""), Ok(None));
        assert_eq!(read(&headers, ""), Ok(Some(7)));
        assert_eq!(read(&[], body), Ok(Some(7)));
        assert_eq!(
            read(&[], r#"{"Session":" ID ","sequence":"0"}"#),
            Ok(Some(0))
        );
        for (headers, body) in [
            (&headers[..], body),
            (&headers[..1], ""),
            (&headers[1..], ""),
            (&headers[..1], r#"{"sequence":7}"#),
            (&[(0, ID), (0, ID), (1, "7"), (1, "7")], ""),
            (&[(0, "mine"), (1, "7")], ""),
            (&[(0, ID), (1, "-1")], ""),
            (&[(0, ID), (1, "18446744073709551616")], ""),
            (&[], r#"{"session":"ID","sequence":1.5}"#),
        ] {
            let refused = Err(r#""bad-session""#.to_owned());
            assert_eq!(read(headers, body), refused, "{headers:?} {body}");
        }
    }
}
