//! `POST /adoption` with `{"signature":"0x…"}`: the owner's EIP-712 signature under the adoption that this node waits for. Anybody may bring it;
//! it counts because of who signed it.

use super::Shared;
use super::object::{self, Object};
use axum::Json;
use axum::body::Bytes;
use axum::extract::State;
use serde_json::{Value, json};
use synod_api::errors::{BAD_ADOPTION, NO_ADOPTION_AWAITED, NOT_NOW, NOT_THE_OWNER};
use synod_api::problem::Problem;

/// Longest signature of a wallet that is a contract (EIP-1271), in bytes.
const SIGNATURE_LEN_MAX: usize = 4_096;

/// Why nothing was adopted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AdoptionRefused {
    /// This node does not wait for it.
    NotAsked {
        /// What it does instead.
        phase: String,
    },
    /// Not the owner's, or under something else.
    Wrong {
        /// Expected, found, remedy.
        why: String,
    },
    /// The contract, or the disk, cannot be asked now.
    Unavailable {
        /// Why.
        why: String,
    },
}

pub(super) async fn take(
    State(backend): State<Shared>,
    body: Bytes,
) -> Result<Json<Value>, Problem> {
    let signature = read_signature(&body).map_err(|why| {
        Problem::of(&BAD_ADOPTION).detail(format!(
            r#"{why}. Send {{"signature":"0x…"}} with the owner's signature in hex."#
        ))
    })?;
    let message = backend.adopt(signature).await?;
    Ok(Json(json!({ "success": true, "message": message })))
}

fn read_signature(body: &[u8]) -> Result<Vec<u8>, String> {
    let body = object::decode(body)?;
    let field = Object::parse(&body, &["signature"])?.required("signature")?;
    let text = synod_input::word(&field.string()?);
    match hex::decode(text.strip_prefix("0x").unwrap_or(&text)) {
        Ok(bytes) if (1..=SIGNATURE_LEN_MAX).contains(&bytes.len()) => Ok(bytes),
        Ok(_) => Err(field.invalid(format!("not 1 to {SIGNATURE_LEN_MAX} bytes long"))),
        Err(why) => Err(field.invalid(why)),
    }
}

impl From<AdoptionRefused> for Problem {
    fn from(refused: AdoptionRefused) -> Self {
        match refused {
            AdoptionRefused::NotAsked { phase } => Self::of(&NO_ADOPTION_AWAITED).detail(format!(
                "This node is not waiting for adoption. Its phase is {phase}."
            )),
            AdoptionRefused::Wrong { why } => Self::of(&NOT_THE_OWNER).detail(why),
            AdoptionRefused::Unavailable { why } => Self::of(&NOT_NOW).detail(why).retry_after(1),
        }
    }
}
