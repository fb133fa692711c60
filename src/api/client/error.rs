//! The errors of the client. Their messages are the ones that the `synod` command prints.

use super::writing::is_writing;
use crate::types::ProblemDetails;
use reqwest::StatusCode;
use std::time::Duration;
use std::{fmt, io};

/// The most characters that a message quotes from one field of a problem.
const QUOTE_LEN_MAX: usize = 2_000;

/// A failed request, or a client that could not be created.
#[derive(Debug)]
#[non_exhaustive]
pub struct Error {
    /// What went wrong.
    pub kind: ErrorKind,
    /// The node's origin or socket. Empty for [`ErrorKind::Setup`].
    pub address: String,
    /// The path and query of the request, if there was one.
    pub path: String,
    /// The underlying error's text, or the body of a rejected response. It is not escaped.
    pub cause: String,
}

/// What went wrong. `write` is true if the request was not a `GET`, so the node may have carried it out.
#[derive(Debug)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the variants describe their fields")]
pub enum ErrorKind {
    /// The client could not be created.
    Setup,
    /// An API token would have been sent unencrypted.
    Unencrypted,
    /// The request is invalid, and was not sent.
    Request,
    /// No connection was made.
    Connect(io::ErrorKind),
    /// The server's certificate is not trusted, or its key is not among the `pinned` ones.
    Certificate { pinned: bool },
    /// The response was not complete `after` this time.
    Timeout { after: Duration, write: bool },
    /// The connection ended before the response was complete.
    Disconnected { write: bool },
    /// The response is larger than this many bytes.
    TooLarge(usize),
    /// The node responded with an error.
    Problem(Box<ProblemDetails>),
    /// The response does not have the expected JSON type.
    Decode,
}

impl Error {
    /// The node's error response, if it sent one. Its `code` is one of [`crate::errors`].
    pub fn problem(&self) -> Option<&ProblemDetails> {
        match &self.kind {
            ErrorKind::Problem(problem) => Some(problem),
            _ => None,
        }
    }

    pub(super) fn setup(cause: impl ToString) -> Self {
        Self {
            kind: ErrorKind::Setup,
            address: String::new(),
            path: String::new(),
            cause: cause.to_string(),
        }
    }
}

/// The kind and the root cause of a transport error. The URL is left out, because its path may be a secret.
pub(super) fn classify(why: reqwest::Error, pinned: bool, write: bool) -> (ErrorKind, String) {
    let why = why.without_url();
    let mut root: &(dyn std::error::Error + 'static) = &why;
    while let Some(source) = root.source() {
        root = source;
    }
    let cause = root.to_string();
    // This crate cannot name the error type of rustls, so it matches the text.
    let kind = if cause.contains("invalid peer certificate") {
        ErrorKind::Certificate { pinned }
    } else if why.is_builder() {
        ErrorKind::Request
    } else if why.is_connect() {
        let io = root.downcast_ref::<io::Error>();
        ErrorKind::Connect(io.map_or(io::ErrorKind::Other, io::Error::kind))
    } else {
        ErrorKind::Disconnected { write }
    };
    (kind, cause)
}

impl std::error::Error for Error {}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (address, cause) = (&self.address, escape(&self.cause, QUOTE_LEN_MAX));
        let advice = |write: bool| match write {
            true => {
                "The node may have carried out the request, so check its state before you repeat it"
            }
            false => "Check the address and the node's log",
        };
        f.write_str(&match self.kind {
            ErrorKind::Setup => cause,
            ErrorKind::Unencrypted => {
                format!("the API token was not sent, because {address} is not encrypted. Use an https:// address")
            }
            ErrorKind::Request => format!("cannot build the request to {address}: {cause}"),
            ErrorKind::Connect(_) => {
                format!("cannot connect to {address}: {cause}. Check the address and that the node is running")
            }
            ErrorKind::Certificate { pinned: true } => format!(
                "the TLS key of {address} does not match --tls-pin. A node creates a new key at each start: verify \
                 its current evidence and pin that `tls_spki`"
            ),
            ErrorKind::Certificate { pinned: false } => format!(
                "the TLS certificate of {address} is not trusted ({cause}).\n\
                 A node with --http-tls cluster has its own CA. Verify the node and save that CA:\n  \
                 synod verify {address} --policy policy.toml --save-ca ca.pem\n  \
                 synod status {address} --tls-ca ca.pem\n\
                 A node with --http-tls self has a self-signed certificate. Verify its evidence, then pin the key:\n  \
                 curl -sk {address}/evidence > node.json\n  \
                 synod verify node.json --any-age --policy policy.toml\n  \
                 synod status {address} --tls-pin \"$(jq -r .tls_spki node.json)\""
            ),
            ErrorKind::Timeout { after, write } => format!("{address} did not respond within {after:?}. {}", advice(write)),
            ErrorKind::Disconnected { write } => format!("the connection to {address} was lost: {cause}. {}", advice(write)),
            ErrorKind::TooLarge(len_max) => {
                format!("the response from {address} exceeds {len_max} bytes. Check that the address is a Synod node")
            }
            ErrorKind::Problem(ref problem) => format!("{address} answered {} with {problem}", self.path),
            ErrorKind::Decode => {
                format!("{address} did not respond like a Synod node, so check the address and port: {cause}")
            }
        })
    }
}

impl fmt::Display for ProblemDetails {
    /// The HTTP status and the node's explanation, escaped.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let status = StatusCode::from_u16(self.status);
        f.write_str(&status.map_or(self.status.to_string(), |known| known.to_string()))?;
        // `error` says at least as much as `title`.
        let summary = [&self.error, &self.title]
            .into_iter()
            .find(|text| !text.is_empty());
        let detail = Some(&self.detail).filter(|text| !text.is_empty());
        let mut texts = summary.into_iter().chain(detail);
        texts.try_for_each(|text| write!(f, ": {}", escape(text, QUOTE_LEN_MAX)))
    }
}

/// Makes untrusted text safe for a terminal: one line of at most `len_max` characters. Writing in any script stays as it
/// is. Control characters, direction overrides and stray invisible characters are escaped.
pub fn escape(text: &str, len_max: usize) -> String {
    let (mut shown, mut before) = (String::new(), None);
    let mut letters = text.chars().take(len_max).peekable();
    while let Some(letter) = letters.next() {
        before = is_writing(before, letter, letters.peek().copied()).then_some(letter);
        match before {
            Some(_) => shown.push(letter),
            None => shown.extend(letter.escape_debug()),
        }
    }
    if text.chars().nth(len_max).is_some() {
        shown.push('…');
    }
    shown
}
