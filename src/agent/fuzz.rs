//! The response parsers, exposed for fuzzing. This is not a supported API.

use crate::{AgentError, DerivedKey, Info, Quote, Version, answer};

/// Parses a `Version` response and its `server` header.
pub fn version(body: &[u8], server: &str) -> Result<Version, AgentError> {
    answer::version(body, server)
}

/// Parses an `Info` response.
pub fn info(body: &[u8]) -> Result<Info, AgentError> {
    answer::info(body)
}

/// Parses a `GetKey` response.
pub fn key(body: &[u8]) -> Result<DerivedKey, AgentError> {
    answer::key(body)
}

/// Parses a `GetQuote` response for this report data.
pub fn quote(body: &[u8], asked: &[u8; 64]) -> Result<Quote, AgentError> {
    answer::quote(body, asked)
}

/// Parses a response whose status is not 200.
pub fn refusal(status: u16, body: &[u8]) -> AgentError {
    crate::refusal::refusal("GetKey", status, body)
}
