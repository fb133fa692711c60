//! Request and response messages of guest API v0 and tappd, in JSON and protobuf.
//!
//! Field names, field order and protobuf tags match a real 0.5.11 agent. In JSON, bytes are lower-case hex. Type names
//! are visible to clients too, because JSON errors print them. Messages that contain a private key have no `Debug`.

use prost::Message;
use serde::{Deserialize, Serialize};

/// Arguments of `GetKey` and of tappd's `DeriveK256Key`.
#[derive(Clone, PartialEq, Serialize, Deserialize, Message)]
#[serde(default)]
pub(crate) struct GetKeyArgs {
    /// Key derivation path.
    #[prost(string, tag = "1")]
    pub path: String,
    /// Signed together with the public key in the first link of the signature chain.
    #[prost(string, tag = "2")]
    pub purpose: String,
    /// `secp256k1` (the default, also called `k256`) or `ed25519`.
    #[prost(string, tag = "3")]
    pub algorithm: String,
}

/// Response of `GetKey`.
#[derive(Clone, PartialEq, Serialize, Deserialize, Message)]
#[prost(skip_debug)]
pub(crate) struct GetKeyResponse {
    /// The 32-byte private key.
    #[prost(bytes = "vec", tag = "1")]
    #[serde(with = "hex_bytes")]
    pub key: Vec<u8>,
    /// The app root's signature over the derived key, then the KMS root's over the app root (empty without a KMS).
    #[prost(bytes = "vec", repeated, tag = "2")]
    #[serde(with = "hex_list")]
    pub signature_chain: Vec<Vec<u8>>,
}

/// Response of tappd's `DeriveK256Key`.
#[derive(Clone, PartialEq, Serialize, Deserialize, Message)]
#[prost(skip_debug)]
pub(crate) struct DeriveK256KeyResponse {
    /// Same as `key` of `GetKey`.
    #[prost(bytes = "vec", tag = "1")]
    #[serde(with = "hex_bytes")]
    pub k256_key: Vec<u8>,
    /// Same as `signature_chain` of `GetKey`.
    #[prost(bytes = "vec", repeated, tag = "2")]
    #[serde(with = "hex_list")]
    pub k256_signature_chain: Vec<Vec<u8>>,
}

/// Arguments of `GetQuote`, `Attest` and of tappd's `RawQuote`.
#[derive(Clone, PartialEq, Serialize, Deserialize, Message)]
#[serde(default)]
pub(crate) struct RawQuoteArgs {
    /// Up to 64 bytes; exactly 64 for tappd.
    #[prost(bytes = "vec", tag = "1")]
    #[serde(with = "hex_bytes")]
    pub report_data: Vec<u8>,
}

/// Response of `GetQuote`.
#[derive(Clone, PartialEq, Serialize, Deserialize, Message)]
pub(crate) struct GetQuoteResponse {
    /// A TDX quote.
    #[prost(bytes = "vec", tag = "1")]
    #[serde(with = "hex_bytes")]
    pub quote: Vec<u8>,
    /// JSON: an array of events.
    #[prost(string, tag = "2")]
    pub event_log: String,
    /// The 64 bytes in the quote.
    #[prost(bytes = "vec", tag = "3")]
    #[serde(with = "hex_bytes")]
    pub report_data: Vec<u8>,
    /// The host's description of the VM, as JSON.
    #[prost(string, tag = "4")]
    pub vm_config: String,
}

/// Response of `Attest`.
#[derive(Clone, PartialEq, Serialize, Deserialize, Message)]
pub(crate) struct AttestResponse {
    /// A versioned attestation.
    #[prost(bytes = "vec", tag = "1")]
    #[serde(with = "hex_bytes")]
    pub attestation: Vec<u8>,
}

/// Arguments of `GetTlsKey`.
#[derive(Clone, PartialEq, Serialize, Deserialize, Message)]
#[serde(default)]
pub(crate) struct GetTlsKeyArgs {
    /// Common name.
    #[prost(string, tag = "1")]
    pub subject: String,
    /// DNS names or IP addresses.
    #[prost(string, repeated, tag = "2")]
    pub alt_names: Vec<String>,
    /// Whether the certificate holds an attestation.
    #[prost(bool, tag = "3")]
    pub usage_ra_tls: bool,
    /// Whether the extended key usage includes server authentication.
    #[prost(bool, tag = "4")]
    pub usage_server_auth: bool,
    /// Whether the extended key usage includes client authentication.
    #[prost(bool, tag = "5")]
    pub usage_client_auth: bool,
    /// Start of validity, in Unix seconds.
    #[prost(uint64, optional, tag = "6")]
    pub not_before: Option<u64>,
    /// End of validity, in Unix seconds.
    #[prost(uint64, optional, tag = "7")]
    pub not_after: Option<u64>,
    /// Whether the certificate includes the app info extension.
    #[prost(bool, tag = "8")]
    pub with_app_info: bool,
}

/// Response of `GetTlsKey` and of tappd's `DeriveKey`.
#[derive(Clone, PartialEq, Serialize, Deserialize, Message)]
#[prost(skip_debug)]
pub(crate) struct GetTlsKeyResponse {
    /// PEM, PKCS#8.
    #[prost(string, tag = "1")]
    pub key: String,
    /// PEM certificates, leaf first.
    #[prost(string, repeated, tag = "2")]
    pub certificate_chain: Vec<String>,
}

/// Arguments of tappd's `DeriveKey`.
#[derive(Clone, PartialEq, Serialize, Deserialize, Message)]
#[serde(default)]
pub(crate) struct DeriveKeyArgs {
    /// Key derivation path.
    #[prost(string, tag = "1")]
    pub path: String,
    /// Common name.
    #[prost(string, tag = "2")]
    pub subject: String,
    /// DNS names or IP addresses.
    #[prost(string, repeated, tag = "3")]
    pub alt_names: Vec<String>,
    /// Whether the certificate holds an attestation.
    #[prost(bool, tag = "4")]
    pub usage_ra_tls: bool,
    /// Whether the extended key usage includes server authentication.
    #[prost(bool, tag = "5")]
    pub usage_server_auth: bool,
    /// Whether the extended key usage includes client authentication.
    #[prost(bool, tag = "6")]
    pub usage_client_auth: bool,
    /// Whether to derive the key from a random seed instead of the app root key.
    #[prost(bool, tag = "7")]
    pub random_seed: bool,
}

/// Arguments of tappd's `TdxQuote`.
#[derive(Clone, PartialEq, Serialize, Deserialize, Message)]
#[serde(default)]
pub(crate) struct TdxQuoteArgs {
    /// The data to hash. With `raw`, the 64 bytes of report data.
    #[prost(bytes = "vec", tag = "1")]
    #[serde(with = "hex_bytes")]
    pub report_data: Vec<u8>,
    /// Default `sha512`.
    #[prost(string, tag = "2")]
    pub hash_algorithm: String,
    /// Default `app-data`.
    #[prost(string, tag = "3")]
    pub prefix: String,
}

/// Response of tappd's `TdxQuote` and `RawQuote`.
#[derive(Clone, PartialEq, Serialize, Deserialize, Message)]
pub(crate) struct TdxQuoteResponse {
    /// A TDX quote.
    #[prost(bytes = "vec", tag = "1")]
    #[serde(with = "hex_bytes")]
    pub quote: Vec<u8>,
    /// JSON: an array of events.
    #[prost(string, tag = "2")]
    pub event_log: String,
    /// The hash algorithm that was used.
    #[prost(string, tag = "3")]
    pub hash_algorithm: String,
    /// Empty for `raw`. Otherwise always the default prefix, even if another was hashed, as in 0.5.11.
    #[prost(string, tag = "4")]
    pub prefix: String,
}

/// Arguments of `EmitEvent`.
#[derive(Clone, PartialEq, Serialize, Deserialize, Message)]
#[serde(default)]
pub(crate) struct EmitEventArgs {
    /// Event name.
    #[prost(string, tag = "1")]
    pub event: String,
    /// Event payload.
    #[prost(bytes = "vec", tag = "2")]
    #[serde(with = "hex_bytes")]
    pub payload: Vec<u8>,
}

/// Response of `Info`, on both sockets.
#[derive(Clone, PartialEq, Serialize, Deserialize, Message)]
pub(crate) struct AppInfo {
    /// 20 bytes.
    #[prost(bytes = "vec", tag = "1")]
    #[serde(with = "hex_bytes")]
    pub app_id: Vec<u8>,
    /// 20 bytes, or empty with `no_instance_id`.
    #[prost(bytes = "vec", tag = "2")]
    #[serde(with = "hex_bytes")]
    pub instance_id: Vec<u8>,
    /// PEM chain.
    #[prost(string, tag = "3")]
    pub app_cert: String,
    /// JSON, pretty-printed.
    #[prost(string, tag = "4")]
    pub tcb_info: String,
    /// The name in the compose file, marked as simulated.
    #[prost(string, tag = "5")]
    pub app_name: String,
    /// SHA-256 of the empty string.
    #[prost(bytes = "vec", tag = "8")]
    #[serde(with = "hex_bytes")]
    pub device_id: Vec<u8>,
    /// SHA-256 over the measurements.
    #[prost(bytes = "vec", tag = "9")]
    #[serde(with = "hex_bytes")]
    pub mr_aggregated: Vec<u8>,
    /// SHA-256 that identifies the OS image, or empty.
    #[prost(bytes = "vec", tag = "10")]
    #[serde(with = "hex_bytes")]
    pub os_image_hash: Vec<u8>,
    /// JSON.
    #[prost(string, tag = "12")]
    pub key_provider_info: String,
    /// SHA-256 of the compose file.
    #[prost(bytes = "vec", tag = "13")]
    #[serde(with = "hex_bytes")]
    pub compose_hash: Vec<u8>,
    /// JSON.
    #[prost(string, tag = "14")]
    pub vm_config: String,
    /// The host's cloud vendor.
    #[prost(string, tag = "15")]
    pub cloud_vendor: String,
    /// The host's cloud product.
    #[prost(string, tag = "16")]
    pub cloud_product: String,
}

/// Arguments of `Sign`.
#[derive(Clone, PartialEq, Serialize, Deserialize, Message)]
#[serde(default)]
pub(crate) struct SignRequest {
    /// `secp256k1` (or `k256`), `secp256k1_prehashed`, `ed25519`.
    #[prost(string, tag = "1")]
    pub algorithm: String,
    /// The data to sign.
    #[prost(bytes = "vec", tag = "2")]
    #[serde(with = "hex_bytes")]
    pub data: Vec<u8>,
}

/// Response of `Sign`.
#[derive(Clone, PartialEq, Serialize, Deserialize, Message)]
pub(crate) struct SignResponse {
    /// 64 bytes.
    #[prost(bytes = "vec", tag = "1")]
    #[serde(with = "hex_bytes")]
    pub signature: Vec<u8>,
    /// The signature, followed by the signing key's two-link signature chain.
    #[prost(bytes = "vec", repeated, tag = "2")]
    #[serde(with = "hex_list")]
    pub signature_chain: Vec<Vec<u8>>,
    /// The public signing key.
    #[prost(bytes = "vec", tag = "3")]
    #[serde(with = "hex_bytes")]
    pub public_key: Vec<u8>,
}

/// Arguments of `Verify`.
#[derive(Clone, PartialEq, Serialize, Deserialize, Message)]
#[serde(default)]
pub(crate) struct VerifyRequest {
    /// As for `Sign`.
    #[prost(string, tag = "1")]
    pub algorithm: String,
    /// The signed data.
    #[prost(bytes = "vec", tag = "2")]
    #[serde(with = "hex_bytes")]
    pub data: Vec<u8>,
    /// 64 bytes.
    #[prost(bytes = "vec", tag = "3")]
    #[serde(with = "hex_bytes")]
    pub signature: Vec<u8>,
    /// 33 (SEC1) or 32 bytes.
    #[prost(bytes = "vec", tag = "4")]
    #[serde(with = "hex_bytes")]
    pub public_key: Vec<u8>,
}

/// Response of `Verify`.
#[derive(Clone, PartialEq, Serialize, Deserialize, Message)]
pub(crate) struct VerifyResponse {
    /// Whether the signature is valid.
    #[prost(bool, tag = "1")]
    pub valid: bool,
}

/// Response of `Version`.
#[derive(Clone, PartialEq, Serialize, Deserialize, Message)]
pub(crate) struct WorkerVersion {
    /// Version number without a leading `v`.
    #[prost(string, tag = "1")]
    pub version: String,
    /// `git:…` or `unknown`.
    #[prost(string, tag = "2")]
    pub rev: String,
}

/// An error response in protobuf.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Failure {
    /// The same text as `error` in a JSON response.
    #[prost(string, tag = "1")]
    pub message: String,
}

/// `bytes` in JSON. Reads hex in either case after any number of `0x` prefixes, and writes lower case.
pub(super) mod hex_bytes {
    use serde::{Deserialize, Deserializer, Serializer, de::Error as _};

    pub(crate) fn serialize<S: Serializer>(bytes: &[u8], to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&hex::encode(bytes))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u8>, D::Error> {
        let text = String::deserialize(from)?;
        hex::decode(text.trim_start_matches("0x")).map_err(D::Error::custom)
    }
}

/// `repeated bytes` in JSON.
pub(super) mod hex_list {
    use serde::{Deserialize, Deserializer, Serializer, de::Error as _};

    pub(crate) fn serialize<S: Serializer>(list: &[Vec<u8>], to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(list.iter().map(hex::encode))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Vec<Vec<u8>>, D::Error> {
        let texts = Vec::<String>::deserialize(from)?;
        let decoded: Result<_, _> = texts
            .iter()
            .map(|text| hex::decode(text.trim_start_matches("0x")))
            .collect();
        decoded.map_err(D::Error::custom)
    }
}
