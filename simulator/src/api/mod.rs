//! The guest agent's methods, independent of the transport.
//!
//! Names, messages and response formats match a real 0.5.11 agent. Guest API v1 is in `v1`.

pub(crate) mod arguments;
pub(crate) mod attestation;
mod info;
mod keys;
pub(crate) mod messages;
pub(crate) mod query;
mod quotes;
pub(crate) mod tappd;
pub(crate) mod tls;
pub(crate) mod v1;

use crate::instance::Instance;
pub(crate) use arguments::Arguments;
use hyper::StatusCode;
use messages::{EmitEventArgs, GetTlsKeyArgs, GetTlsKeyResponse};

/// An encoded response, or the error message of a 400 response.
pub(crate) type Answer = Result<Vec<u8>, String>;

/// A failed call with its HTTP status. A bare message is a 400.
pub(crate) struct CallError {
    pub status: StatusCode,
    pub message: String,
}

impl From<String> for CallError {
    fn from(message: String) -> Self {
        Self {
            status: StatusCode::BAD_REQUEST,
            message,
        }
    }
}

/// Handles one call of guest API v0.
pub(crate) async fn call(instance: &Instance, method: &str, arguments: Arguments<'_>) -> Answer {
    match method {
        "GetKey" => arguments.encode(&keys::get_key(instance, &arguments.read()?)?),
        "GetQuote" => arguments.encode(&quotes::get_quote(instance, &arguments.read()?).await?),
        "Attest" => arguments.encode(&quotes::attest(instance, &arguments.read()?).await?),
        "GetTlsKey" => arguments.encode(&tls_key(instance, &arguments.read()?).await?),
        "Info" => arguments.encode(&info::info(instance).await?),
        "Sign" => arguments.encode(&keys::sign(instance, &arguments.read()?)?),
        "Verify" => arguments.encode(&keys::verify(&arguments.read()?)?),
        "Version" => arguments.encode(&info::version(instance)),
        "EmitEvent" => {
            let EmitEventArgs { event, .. } = arguments.read()?;
            Err(format!(
                "runtime event emission is unavailable in simulator mode: {event}"
            ))
        }
        _ => Err(format!("Service not found: {method}")),
    }
}

/// A real agent takes a quote for every certificate.
async fn tls_key(instance: &Instance, args: &GetTlsKeyArgs) -> Result<GetTlsKeyResponse, String> {
    instance.turn().await?;
    tls::tls_key(instance, args)
}
