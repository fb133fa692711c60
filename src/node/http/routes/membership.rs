//! Changes of membership and leadership: `POST /adoption` and `/election`.
//!
//! Anybody may submit an adoption, because it counts only with the owner's EIP-712 signature.

use super::prelude::*;
use crate::http::backend::AdoptionRefused;
use crate::identity::adoption::signed;
use crate::observe::status::Phase;
use synod_api::errors::{BAD_ADOPTION, NO_ADOPTION_AWAITED, NO_ELECTION, NOT_THE_OWNER};

/// After a wrong signature, the next one waits this long.
const WRONG_SIGNATURE_DELAY: Duration = Duration::from_millis(500);

/// Longest signature of a wallet that is a contract (EIP-1271), in bytes.
const SIGNATURE_LEN_MAX: usize = 4_096;

pub(super) async fn adopt(
    State(backend): State<Shared>,
    body: Bytes,
) -> Result<Json<Value>, Problem> {
    let signature = read_signature(&body).map_err(|why| {
        Problem::of(&BAD_ADOPTION).detail(format!(
            r#"{why}. Send {{"signature":"0x…"}} with the owner's signature in hex."#
        ))
    })?;
    let message = backend.adopt(signature).await?;
    Ok(success(&message))
}

fn read_signature(body: &[u8]) -> Result<Vec<u8>, String> {
    let body = decode(body)?;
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
            AdoptionRefused::Unavailable { why } => not_now(why, 1),
        }
    }
}

pub(super) async fn election(State(backend): State<Shared>) -> Result<Json<Value>, Problem> {
    match backend.call_election().await {
        Ok(message) => Ok(success(&message)),
        Err(why) => Err(Problem::of(&NO_ELECTION)
            .error(&why)
            .detail(format!(
                "No election was called: {}",
                why.trim_start_matches("No election: ")
            ))
            .with("success", json!(false))),
    }
}

impl NodeBackend {
    pub(super) fn take_adoption(&self, signature: Vec<u8>) -> Pending<String, AdoptionRefused> {
        let snapshot = self.status.read();
        let waits = snapshot.phase == Phase::WaitingForAdoption;
        let (Some(asked), Some(chain), true) = (snapshot.asked, self.chain.get(), waits) else {
            let phase = snapshot.phase.name().to_owned();
            return ready(Err(AdoptionRefused::NotAsked { phase })).boxed();
        };
        let unavailable = |why: String| AdoptionRefused::Unavailable { why };
        // The owner's signature is recognised at once, so other clients cannot delay it. Other signers wait for the chain, one at a time.
        let turn = match asked.by_key(&chain.domain(), &signature) {
            Some(_) => None,
            None => match Arc::clone(&self.adoption_check).try_acquire_owned() {
                Ok(turn) => Some(turn),
                Err(_) => {
                    let why = "another adoption signature is being verified";
                    return ready(Err(unavailable(why.to_owned()))).boxed();
                }
            },
        };
        let (chain, adoption) = (chain.clone(), Arc::clone(&self.adoption));
        async move {
            let _turn = turn;
            let found = signed(&chain, &asked, &signature).await.map_err(|why| {
                // anybody may bring a signature
                tracing::info!("cannot verify an adoption signature: {why}");
                unavailable(why.public_text().to_owned())
            });
            if !found? {
                tokio::time::sleep(WRONG_SIGNATURE_DELAY).await;
                return Err(AdoptionRefused::Wrong {
                    why: format!(
                        "This is not the signature of {} for adopting wallet {} of instance {} for token {} with \
                         number {}. To see what to sign, run synod contract adopt --print.",
                        asked.owner, asked.wallet, asked.instance_id, asked.token, asked.number
                    ),
                });
            }
            let kept = adoption.keep(signature);
            kept.map_err(|why| unavailable(why.to_string()))?;
            Ok(format!(
                "adopted by {}; this node will register as soon as it has gas",
                asked.owner
            ))
        }
        .boxed()
    }
}
