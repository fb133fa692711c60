//! Guest API v1, which dstack 0.6 serves at `/v1/<Method>` (protobuf package `dstack.guest.v1`).
//!
//! Its keys are unrelated to those of v0: the derivation has its own salt and includes the algorithm.

use super::{
    Arguments, CallError, info,
    messages::{GetTlsKeyArgs, GetTlsKeyResponse, RawQuoteArgs, hex_bytes, hex_list},
    quotes,
};
use crate::{epoch::Epoch, instance::Instance, keys};
use hyper::StatusCode;
use prost::Message;
use serde::{Deserialize, Serialize};

/// SPDM fixes the length of a GPU's challenge.
const GPU_NONCE_BYTES: usize = 32;

/// Handles one call.
pub(crate) async fn call(
    instance: &Instance,
    method: &str,
    arguments: Arguments<'_>,
) -> Result<Vec<u8>, CallError> {
    Ok(match method {
        "Version" => arguments.encode(&info::version(instance))?,
        "Info" => arguments.encode(&identity(instance))?,
        "GetKey" => arguments.encode(&get_key(instance, &arguments.read()?)?)?,
        "Attest" => arguments.encode(&attest(instance, arguments.read()?).await?)?,
        "IssueCert" => arguments.encode(&issue_cert(instance, &arguments.read()?).await?)?,
        "AttestGpu" => return Err(no_gpu(&arguments.read()?)),
        _ => {
            return Err(CallError {
                status: StatusCode::NOT_FOUND,
                message: format!("Service not found: {method}"),
            });
        }
    })
}

/// Unlike `Info` of v0, this takes no quote.
fn identity(instance: &Instance) -> InfoResponse {
    let world = &instance.world;
    InfoResponse {
        app_id: world.app_id().to_vec(),
        app_name: world.app_name(),
        compose_hash: world.compose_hash().to_vec(),
        app_compose: world.compose().to_owned(),
        instance_id: instance.id.map_or_else(Vec::new, |id| id.to_vec()),
        device_id: super::attestation::DEVICE_ID.to_vec(),
        os_image_hash: instance.os_image_hash.to_vec(),
        mr_aggregated: instance.mr_aggregated().to_vec(),
        vm_config: instance.vm_config(),
        key_provider_info: world.key_provider_info().to_owned(),
        cloud_vendor: String::new(),
        cloud_product: String::new(),
    }
}

fn get_key(instance: &Instance, request: &GetKeyRequest) -> Result<GetKeyResponse, String> {
    let (domain, algorithm) = (&request.domain, &request.algorithm);
    let current = instance.world.epoch;
    let epoch = Epoch::new(
        request.root_epoch.unwrap_or(current.root),
        request.app_epoch.unwrap_or(current.app),
    );
    let earlier;
    let (root, kms_link) = if epoch == current {
        instance.app_root()
    } else {
        let found = instance.world.earlier_app_keys(epoch);
        earlier = found.ok_or("the epoch is later than this guest's")?;
        (&earlier.0, &earlier.1[..])
    };
    let secret = keys::derive_v1(root, algorithm, domain);
    let public_key = match algorithm.as_str() {
        "secp256k1" => k256::ecdsa::SigningKey::from_slice(&*secret)
            .map(|key| keys::compressed(&key).to_vec())
            .map_err(|_| "the derived key is not a secp256k1 scalar; choose another domain")?,
        "ed25519" => ed25519_dalek::SigningKey::from_bytes(&secret)
            .verifying_key()
            .to_bytes()
            .to_vec(),
        _ => return Err("algorithm is missing or unsupported; use secp256k1 or ed25519".into()),
    };
    let claim = keys::link_derived_v1(root, algorithm, domain, &public_key);
    Ok(GetKeyResponse {
        key: secret.to_vec(),
        public_key,
        signature_chain: vec![claim.to_vec(), kms_link.to_vec()],
        root_epoch: epoch.root,
        app_epoch: epoch.app,
    })
}

async fn attest(instance: &Instance, request: AttestRequest) -> Result<AttestResponse, String> {
    let report_data = request.report_data;
    let attested = quotes::attest(instance, &RawQuoteArgs { report_data }).await?;
    Ok(AttestResponse {
        attestation: attested.attestation,
        boottime_gpu_evidence: Vec::new(),
    })
}

/// The messages have the same fields and numbers as those of `GetTlsKey`.
async fn issue_cert(
    instance: &Instance,
    request: &GetTlsKeyArgs,
) -> Result<GetTlsKeyResponse, String> {
    if let (Some(not_before), Some(not_after)) = (request.not_before, request.not_after)
        && not_before >= not_after
    {
        return Err("not_before must be earlier than not_after".into());
    }
    super::tls_key(instance, request).await
}

/// An image without GPU support checks the nonce and then answers 501, because no other request would succeed.
fn no_gpu(request: &AttestGpuRequest) -> CallError {
    match request.nonce.len() {
        GPU_NONCE_BYTES => CallError {
            status: StatusCode::NOT_IMPLEMENTED,
            message: "GPU attestation failed: GPU attestation is not available in this image"
                .into(),
        },
        len => format!(
            "GPU attestation failed: nonce must be exactly {GPU_NONCE_BYTES} bytes, got {len}"
        )
        .into(),
    }
}

#[derive(Clone, PartialEq, Deserialize, Message)]
#[serde(default)]
struct GetKeyRequest {
    #[prost(string, tag = "1")]
    domain: String,
    #[prost(string, tag = "2")]
    algorithm: String,
    #[prost(uint32, optional, tag = "3")]
    root_epoch: Option<u32>,
    #[prost(uint32, optional, tag = "4")]
    app_epoch: Option<u32>,
}

#[derive(Clone, PartialEq, Serialize, Message)]
#[prost(skip_debug)]
struct GetKeyResponse {
    #[prost(bytes = "vec", tag = "1")]
    #[serde(with = "hex_bytes")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    #[serde(with = "hex_bytes")]
    public_key: Vec<u8>,
    #[prost(bytes = "vec", repeated, tag = "3")]
    #[serde(with = "hex_list")]
    signature_chain: Vec<Vec<u8>>,
    #[prost(uint32, tag = "4")]
    root_epoch: u32,
    #[prost(uint32, tag = "5")]
    app_epoch: u32,
}

#[derive(Clone, PartialEq, Deserialize, Message)]
#[serde(default)]
struct AttestRequest {
    #[prost(bytes = "vec", tag = "1")]
    #[serde(with = "hex_bytes")]
    report_data: Vec<u8>,
    #[prost(bool, tag = "2")]
    include_boottime_gpu_evidence: bool,
}

#[derive(Clone, PartialEq, Serialize, Message)]
struct AttestResponse {
    #[prost(bytes = "vec", tag = "1")]
    #[serde(with = "hex_bytes")]
    attestation: Vec<u8>,
    /// Always empty without GPUs, so the type of its elements never reaches the wire.
    #[prost(message, repeated, tag = "2")]
    boottime_gpu_evidence: Vec<()>,
}

#[derive(Clone, PartialEq, Deserialize, Message)]
#[serde(default)]
struct AttestGpuRequest {
    #[prost(bytes = "vec", tag = "1")]
    #[serde(with = "hex_bytes")]
    nonce: Vec<u8>,
}

#[derive(Clone, PartialEq, Serialize, Message)]
struct InfoResponse {
    #[prost(bytes = "vec", tag = "1")]
    #[serde(with = "hex_bytes")]
    app_id: Vec<u8>,
    #[prost(string, tag = "2")]
    app_name: String,
    #[prost(bytes = "vec", tag = "3")]
    #[serde(with = "hex_bytes")]
    compose_hash: Vec<u8>,
    #[prost(string, tag = "4")]
    app_compose: String,
    #[prost(bytes = "vec", tag = "5")]
    #[serde(with = "hex_bytes")]
    instance_id: Vec<u8>,
    #[prost(bytes = "vec", tag = "6")]
    #[serde(with = "hex_bytes")]
    device_id: Vec<u8>,
    #[prost(bytes = "vec", tag = "7")]
    #[serde(with = "hex_bytes")]
    os_image_hash: Vec<u8>,
    #[prost(bytes = "vec", tag = "8")]
    #[serde(with = "hex_bytes")]
    mr_aggregated: Vec<u8>,
    #[prost(string, tag = "9")]
    vm_config: String,
    #[prost(string, tag = "10")]
    key_provider_info: String,
    #[prost(string, tag = "11")]
    cloud_vendor: String,
    #[prost(string, tag = "12")]
    cloud_product: String,
}
