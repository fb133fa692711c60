//! Encrypts a CVM's variables for its application, as dstack's guests expect them (`docs/sealed-env.md` there).
//!
//! The key comes from the KMS over a connection that nothing authenticates. So it counts only if the root in the KMS's
//! contract has just signed it for our own app id. The host has no part in that.

use super::rpc::Service;
use anyhow::{Context, Result, anyhow, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use hpke::aead::AesGcm256;
use hpke::kdf::HkdfSha256;
use hpke::kem::X25519HkdfSha256;
use hpke::{Deserializable, Kem, OpModeS, Serializable};
use serde::Deserialize;
use serde_json::json;
use sha3::{Digest, Keccak256};
use synod_command::parse::typed_hex;
use synod_wire::Address;

/// An older answer may be the replay of a key that the owner has since rotated away. dstack's client has these limits.
const AGE_MAX_S: u64 = 300;
const LEAD_MAX_S: u64 = 60;

#[derive(Deserialize)]
struct Answer {
    public_key: String,
    timestamp: u64,
    signature: String,
    root_epoch: u32,
    app_epoch: u32,
}

/// An application's public key, which the KMS's root has signed.
pub(super) struct Key {
    public: [u8; 32],
    root_epoch: u32,
    app_epoch: u32,
}

impl Key {
    /// Asks each KMS until one gives a valid key.
    pub(super) fn fetch(services: &[Service], app: Address, root: Address) -> Result<Self> {
        let mut failure = anyhow!("the file names no KMS");
        for service in services {
            let answer = service.call(
                "GetSealedEnvPubKey",
                &json!({ "app_id": hex::encode(app.0) }),
            );
            let now_s = synod_node::clock::unix_seconds();
            match answer.and_then(|it| Self::verify(&it, app, root, now_s)) {
                Ok(key) => return Ok(key),
                Err(why) => failure = why.context(format!("the KMS at {}", service.url)),
            }
        }
        Err(failure.context(
            "the variables were not sent, because no KMS in `kms-url` has given their key",
        ))
    }

    fn verify(answer: &Answer, app: Address, root: Address, now_s: u64) -> Result<Self> {
        let public = typed_hex(&answer.public_key)?.try_into().ok();
        let public: [u8; 32] = public.context("its key does not have 32 bytes")?;
        let (root_epoch, app_epoch) = (answer.root_epoch, answer.app_epoch);
        let message = [
            &b"dstack-sealed-env-pubkey-v1:"[..],
            &app.0,
            &root_epoch.to_be_bytes(),
            &app_epoch.to_be_bytes(),
            &public,
            &answer.timestamp.to_be_bytes(),
        ];
        let (message, signature) = (message.concat(), typed_hex(&answer.signature)?);
        ensure!(
            synod_wire::key::signer(&Keccak256::digest(message).into(), &signature) == Some(root),
            "the root in `kms-contract` has not signed its key for the app id {app}"
        );
        ensure!(
            (now_s.saturating_sub(AGE_MAX_S)..=now_s + LEAD_MAX_S).contains(&answer.timestamp),
            "its answer is dated {} s from now. Check this machine's clock",
            answer.timestamp.abs_diff(now_s)
        );
        Ok(Self {
            public,
            root_epoch,
            app_epoch,
        })
    }

    /// Returns the `sealed_env` of a request to dstack-vmm that carries these `NAME=value` lines.
    pub(super) fn encrypt(&self, lines: &str) -> Result<String> {
        let pairs = lines.lines().filter_map(|it| it.split_once('='));
        let pairs = Vec::from_iter(pairs.map(|(key, value)| json!({ "key": key, "value": value })));
        let text = json!({ "env": pairs }).to_string();
        let (root_epoch, app_epoch) = (self.root_epoch, self.app_epoch);
        let info = format!("dstack-sealed-env-v1:{root_epoch}:{app_epoch}");
        let public = <X25519HkdfSha256 as Kem>::PublicKey::from_bytes(&self.public)?;
        let (encapsulated, ciphertext) =
            hpke::single_shot_seal::<AesGcm256, HkdfSha256, X25519HkdfSha256>(
                &OpModeS::Base,
                &public,
                info.as_bytes(),
                text.as_bytes(),
                b"",
            )?;
        let envelope = json!({
            "version": 1,
            "root_epoch": root_epoch,
            "app_epoch": app_epoch,
            "enc": BASE64_STANDARD.encode(encapsulated.to_bytes()),
            "ciphertext": BASE64_STANDARD.encode(ciphertext),
        });
        Ok(hex::encode(envelope.to_string()))
    }
}

#[test]
fn a_key_counts_only_if_the_root_has_just_signed_it_for_this_application() {
    use synod_chain::Wallet;

    let (root, app, now_s) = (
        Wallet::from_secret(&[1; 32]).unwrap(),
        Address([2; 20]),
        10_000_u64,
    );
    let message = [
        &b"dstack-sealed-env-pubkey-v1:"[..],
        &app.0,
        &[0, 0, 0, 3, 0, 0, 0, 4],
        &[9; 32],
        &now_s.to_be_bytes(),
    ];
    let signature = synod_chain::operator::sign(&root, Keccak256::digest(message.concat()).into());
    let answer = |app_epoch| Answer {
        public_key: hex::encode([9; 32]),
        timestamp: now_s,
        signature: hex::encode(&signature),
        root_epoch: 3,
        app_epoch,
    };
    let (root, other) = (root.address(), Address([7; 20]));
    for (app_epoch, app, root, now_s, is_valid) in [
        (4, app, root, now_s + AGE_MAX_S, true),
        (4, app, root, now_s + AGE_MAX_S + 1, false),
        (4, app, root, now_s - LEAD_MAX_S - 1, false),
        (4, other, root, now_s, false),
        (4, app, other, now_s, false),
        (5, app, root, now_s, false),
    ] {
        assert_eq!(
            Key::verify(&answer(app_epoch), app, root, now_s).is_ok(),
            is_valid
        );
    }
}
