//! `GET /members/{token}/contradiction`: the proof that a member has signed two histories, for `synod verify`.

use super::prelude::*;
use synod_api::errors::NO_EVIDENCE;

pub(super) async fn show(
    Node(node): Node,
    token: Result<Path<u64>, PathRejection>,
) -> Result<Json<Value>, Problem> {
    let proof = token
        .ok()
        .and_then(|Path(token)| node.replica()?.contradiction(Token(token)));
    let proof = proof.ok_or_else(|| {
        Problem::of(&NO_EVIDENCE)
            .detail("This node has no proof against that member. See signing in /status.")
    })?;
    let evidence = node
        .attester
        .get()
        .and_then(|it| it.evidence_of(&proof.session));
    let evidence = evidence.map(|it| {
        // As text, the document survives tools that round JSON's numbers.
        json!({ "verified_at": it.verified_at, "document": String::from_utf8_lossy(&it.document.to_json()) })
    });
    Ok(Json(
        json!({ "contradiction_version": 1, "proof": proof, "evidence": evidence }),
    ))
}
