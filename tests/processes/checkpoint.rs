//! `GET /checkpoint` of real nodes, checked by a third-party verifier of signed notes.

use crate::support::{World, client, eventually, turn};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use signed_note::{Note, StandardVerifier, Verifier, VerifierList};
use std::time::Duration;
use synod_proof::{NoteSignature, SignedCheckpoint};

const SOON: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_third_party_verifier_accepts_the_note_and_rejects_an_edited_one() -> Result<()> {
    let _turn = turn().await;
    let world = World::led(3).await?;
    let url = |path| format!("http://127.0.0.1:{}{path}", world.node(2).http);
    let (json, text) = eventually(SOON, "one checkpoint in both forms", async || {
        let request = client().get(url("/checkpoint"));
        let response = request.header("Accept", "application/json").send().await?;
        let json: Value = response.error_for_status()?.json().await?;
        let response = client().get(url("/checkpoint")).send().await?;
        ensure!(response.headers()["content-type"] == "text/plain; charset=utf-8");
        let text = response.text().await?;
        ensure!(json["note"] == text, "{text}");
        Ok((json, text))
    })
    .await?;

    let signed: SignedCheckpoint = serde_json::from_value(json["signed"].clone())?;
    let (signers, view) = (signed.verify()?, world.chain.view().await?);
    let signatures = json["note_signatures"].as_array().context("a list")?;
    assert_eq!(signatures.len(), signers.len());
    let mut keys: Vec<Box<dyn Verifier>> = Vec::new();
    for (signer, listed) in signers.iter().zip(signatures) {
        let member = view.member(signer.token).context("a member")?;
        assert_eq!(listed["token"], signer.token.0);
        let signature: NoteSignature = serde_json::from_value(listed.clone())?;
        assert!(signature.verify(&signed.checkpoint, &member.session));
        let vkey = listed["vkey"].as_str().context("a vkey")?;
        keys.push(Box::new(StandardVerifier::new(vkey)?));
    }
    let keys = VerifierList::new(keys);
    let (verified, unknown) = Note::from_bytes(text.as_bytes())?.verify(&keys)?;
    assert_eq!((verified.len(), unknown.len()), (signers.len(), 0));

    let body = signed.checkpoint.note_text();
    for (end, _) in body.match_indices('\n') {
        let edited = format!("{}0{}", &text[..end], &text[end..]);
        assert!(Note::from_bytes(edited.as_bytes())?.verify(&keys).is_err());
    }
    let metrics = client().get(url("/metrics")).send().await?.text().await?;
    ensure!(metrics.contains("\nsynod_checkpoint_rounds_total "));
    ensure!(!metrics.contains("\nsynod_checkpoint_size 0\n"));
    Ok(())
}
