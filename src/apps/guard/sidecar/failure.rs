//! The sidecar's own errors, as JSON and as gRPC statuses.

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde_json::json;
use synod_client::{Error, EtcdError, Interruption};
use tonic::{Code, Status};

pub(crate) struct Failure {
    status: StatusCode,
    code: &'static str,
    detail: String,
}

impl Failure {
    pub(crate) fn new(status: StatusCode, code: &'static str, detail: impl ToString) -> Self {
        let detail = detail.to_string();
        Self {
            status,
            code,
            detail,
        }
    }

    pub(crate) fn bad(detail: impl ToString) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "bad-request", detail)
    }

    fn interrupted(found: &Interruption) -> Self {
        let option = match found.is_recovery {
            true => format!("--accept-recovery {}", found.history.recovery_term),
            false => format!("--max-cold-starts {}", found.history.cold_starts),
        };
        let detail = format!(
            "{found}. Check the application's keys and counters, and then restart the sidecar with {option}"
        );
        Self::new(StatusCode::PRECONDITION_FAILED, "interrupted", detail)
    }

    fn grpc_code(&self) -> Code {
        match self.status {
            StatusCode::BAD_REQUEST => Code::InvalidArgument,
            StatusCode::FORBIDDEN => Code::PermissionDenied,
            StatusCode::PRECONDITION_FAILED => Code::FailedPrecondition,
            // etcd's clients repeat no write after this code.
            _ => Code::Unavailable,
        }
    }

    pub(crate) fn into_grpc(self) -> Response {
        Status::new(self.grpc_code(), self.detail).into_http()
    }

    /// In the form of etcd's JSON gateway.
    pub(crate) fn into_gateway(self) -> Response {
        let body = json!({ "error": self.detail, "message": self.detail, "code": self.grpc_code() as i32 });
        (self.status, Json(body)).into_response()
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        (
            self.status,
            Json(json!({ "code": self.code, "detail": self.detail })),
        )
            .into_response()
    }
}

impl From<Error> for Failure {
    fn from(why: Error) -> Self {
        let (status, code) = match &why {
            _ if why.is_transient() => (StatusCode::SERVICE_UNAVAILABLE, "unavailable"),
            Error::Invalid(_) => return Self::bad(why),
            Error::Refused(_) => (StatusCode::FORBIDDEN, "refused"),
            Error::Forked(_) => (StatusCode::CONFLICT, "conflict"),
            Error::Interrupted(found) => return Self::interrupted(found),
            _ => (StatusCode::BAD_GATEWAY, "untrusted"),
        };
        Self::new(status, code, why)
    }
}

impl From<EtcdError> for Failure {
    fn from(why: EtcdError) -> Self {
        match why {
            EtcdError::Failed(why) => why.into(),
            why => Self::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", why),
        }
    }
}
