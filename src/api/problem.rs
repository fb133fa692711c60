//! Error responses: RFC 9457 problem documents for the errors of the catalogue, plus an `error` field.

use crate::errors::Fault;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde_json::{Map, Value};

/// One error answer.
#[derive(Clone, Debug)]
pub struct Problem {
    status: StatusCode,
    fields: Map<String, Value>,
    retry_after_s: Option<u64>,
}

impl Problem {
    /// There is no other way to make one.
    pub fn of(fault: &Fault) -> Self {
        let kind = format!("/errors/{}", fault.code);
        Self {
            // a test reads each status of the catalogue
            status: StatusCode::from_u16(fault.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR),
            fields: Map::new(),
            retry_after_s: None,
        }
        .with("type", kind.into())
        .with("title", fault.title.into())
        .with("status", fault.status.into())
        .with("code", fault.code.into())
        .error(fault.title)
    }

    /// A short text that clients compare, where it says more than the title.
    pub fn error(self, words: &str) -> Self {
        self.with("error", Value::from(words))
    }

    /// What failed and what to do.
    pub fn detail(self, detail: impl Into<String>) -> Self {
        self.with("detail", Value::from(detail.into()))
    }

    /// Another field.
    pub fn with(mut self, name: &str, value: Value) -> Self {
        self.fields.insert(name.to_owned(), value);
        self
    }

    /// The JSON, where a problem is one of many answers.
    pub fn body(self) -> Value {
        Value::Object(self.fields)
    }

    /// Try again after this many seconds.
    pub fn retry_after(mut self, seconds: u64) -> Self {
        self.retry_after_s = Some(seconds);
        self
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let body = Value::Object(self.fields).to_string();
        let kind = [(header::CONTENT_TYPE, "application/problem+json")];
        let mut response = (self.status, kind, body).into_response();
        if let Some(seconds) = self.retry_after_s {
            response
                .headers_mut()
                .insert(header::RETRY_AFTER, HeaderValue::from(seconds));
        }
        response
    }
}
