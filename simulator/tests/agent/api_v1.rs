//! Guest API v1 as a client sees it.

use dstack_simulator::{AppKeys, Guest, HostVersion, Surface, Traits, World, WorldSpec};
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use std::sync::Arc;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

// The test vector that dstack publishes for the domain `storage-encryption` and secp256k1.
const ROOT: &str = "1a2b3c4d5e6f7a8b9c0d1e2f3a4b5c6d7e8f9a0b1c2d3e4f5a6b7c8d9e0f1a2b";
const KEY: &str = "5510330f86902ddae38c6d89c93a8408019332c17a429e1abd01c4a28d1544a6";
const LINK_0: &str = "5b6193729ce7976ec67863f21692d4b98c69832698aae8e001a7d33a6f818b6e\
                      46ca950725b6e90e8ca9bcf394abd03ce264bf9b7eec1e91693247f9dd53c26901";

fn guest(host: HostVersion) -> Guest {
    let root: [u8; 32] = hex::decode(ROOT).unwrap().try_into().unwrap();
    let spec = WorldSpec {
        app_keys: Some(AppKeys {
            root: root.into(),
            link: Vec::new(),
        }),
        ..WorldSpec::new([7; 32])
    };
    let world = Arc::new(World::build_on(host, spec).unwrap());
    Guest::boot(world, &[1; 32], Traits::default())
}

async fn post(guest: &Guest, path: &str, content_type: &str, body: &[u8]) -> (u16, Vec<u8>) {
    let (mut client, server) = tokio::io::duplex(1 << 20);
    let head = format!(
        "POST {path} HTTP/1.1\r\nHost: x\r\nContent-Type: {content_type}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n",
        body.len()
    );
    client
        .write_all(&[head.as_bytes(), body].concat())
        .await
        .unwrap();
    guest.converse(server, Surface::Dstack).await;
    let mut reply = Vec::new();
    client.read_to_end(&mut reply).await.unwrap();
    let body_at = reply.windows(4).position(|end| end == b"\r\n\r\n").unwrap() + 4;
    let status = String::from_utf8_lossy(&reply[9..12]).parse().unwrap();
    (status, reply.split_off(body_at))
}

async fn call(guest: &Guest, path: &str, request: Value) -> (u16, Value) {
    let (status, body) = post(
        guest,
        path,
        "application/json",
        request.to_string().as_bytes(),
    )
    .await;
    (status, serde_json::from_slice(&body).unwrap())
}

async fn ok(guest: &Guest, path: &str, request: Value) -> Value {
    let (status, body) = call(guest, path, request).await;
    assert_eq!(status, 200, "{path}: {body}");
    body
}

fn bytes(value: &Value) -> Vec<u8> {
    hex::decode(value.as_str().unwrap()).unwrap()
}

#[tokio::test]
async fn get_key_reproduces_the_published_vector_on_either_host() {
    for host in [HostVersion::V0_5, HostVersion::V0_6] {
        let guest = guest(host);
        let request = json!({"domain": "storage-encryption", "algorithm": "secp256k1"});
        let key = ok(&guest, "/v1/GetKey", request).await;
        assert_eq!(key["key"], KEY);
        let v0 = ok(&guest, "/GetKey", json!({"path": "storage-encryption"})).await;
        assert_ne!(v0["key"], KEY);
        assert_eq!(
            key["signature_chain"],
            json!([LINK_0, v0["signature_chain"][1]])
        );
    }
}

#[tokio::test]
async fn get_key_speaks_protobuf() {
    let request = b"\x0a\x12storage-encryption\x12\x09secp256k1";
    let guest = guest(HostVersion::V0_6);
    let (status, body) = post(&guest, "/v1/GetKey", "application/octet-stream", request).await;
    assert_eq!(status, 200);
    assert_eq!(hex::encode(&body[..36]), format!("0a20{KEY}1221"));
    assert_eq!(hex::encode(&body[69..136]), format!("1a41{LINK_0}"));
}

#[tokio::test]
async fn an_ed25519_key_has_its_own_secret() {
    let request = json!({"domain": "storage-encryption", "algorithm": "ed25519"});
    let key = ok(&guest(HostVersion::V0_6), "/v1/GetKey", request).await;
    assert_ne!(key["key"], KEY);
    let secret = ed25519_dalek::SigningKey::from_bytes(&bytes(&key["key"]).try_into().unwrap());
    assert_eq!(bytes(&key["public_key"]), secret.verifying_key().as_bytes());
}

#[tokio::test]
async fn info_and_version_agree_with_v0() {
    let guest = guest(HostVersion::V0_6);
    for path in ["/Version", "/v1/Version"] {
        assert_eq!(ok(&guest, path, json!({})).await["version"], "0.6.1");
    }
    let v0 = ok(&guest, "/Info", json!({})).await;
    let v1 = ok(&guest, "/v1/Info", json!({})).await;
    assert_eq!(v1.as_object().unwrap().len(), 12);
    for (field, value) in v1.as_object().unwrap() {
        match field.as_str() {
            "app_compose" => assert_eq!(
                Sha256::digest(value.as_str().unwrap())[..],
                bytes(&v0["compose_hash"])
            ),
            _ => assert_eq!(*value, v0[field], "{field}"),
        }
    }
}

#[tokio::test]
async fn attest_returns_the_quote_in_message_pack() {
    #[derive(Deserialize)]
    struct Attestation {
        version: u8,
        platform: Tagged,
        stack: Tagged,
    }
    #[derive(Deserialize)]
    struct Tagged {
        kind: String,
        data: Data,
    }
    #[derive(Deserialize)]
    struct Data {
        quote: Option<Vec<u8>>,
        report_data: Option<Vec<u8>>,
    }
    let guest = guest(HostVersion::V0_6);
    let request = json!({"report_data": "42", "include_boottime_gpu_evidence": true});
    let answer = ok(&guest, "/v1/Attest", request).await;
    assert_eq!(answer["boottime_gpu_evidence"], json!([]));
    let Attestation {
        version,
        platform,
        stack,
    } = rmp_serde::from_slice(&bytes(&answer["attestation"])).unwrap();
    assert_eq!(
        (version, &*platform.kind, &*stack.kind),
        (1, "tdx", "dstack")
    );
    let mut padded = [0; 64];
    padded[0] = 0x42;
    assert_eq!(stack.data.report_data.unwrap(), padded);
    assert_eq!(platform.data.quote.unwrap(), guest.evidence(&padded).quote);
}

#[tokio::test]
async fn issue_cert_certifies_a_fresh_key() {
    let guest = guest(HostVersion::V0_6);
    let request = json!({"subject": "api.example", "not_before": 1, "not_after": 2});
    let issued = ok(&guest, "/v1/IssueCert", request.clone()).await;
    let leaf = issued["certificate_chain"][0].as_str().unwrap();
    let (_, pem) = x509_parser::pem::parse_x509_pem(leaf.as_bytes()).unwrap();
    let leaf = pem.parse_x509().unwrap();
    assert_eq!(leaf.subject().to_string(), "CN=api.example");
    assert_eq!(leaf.validity().not_after.timestamp(), 2);
    assert_ne!(
        ok(&guest, "/v1/IssueCert", request).await["key"],
        issued["key"]
    );
}

#[tokio::test]
async fn errors_have_the_status_of_a_real_agent() {
    let guest = guest(HostVersion::V0_6);
    for (method, request, expected, part) in [
        ("Sign", json!({}), 404, "Service not found: Sign"),
        ("GetQuote", json!({}), 404, "Service not found: GetQuote"),
        (
            "GetKey",
            json!({"domain": "a"}),
            400,
            "secp256k1 or ed25519",
        ),
        (
            "GetKey",
            json!({"algorithm": "k256"}),
            400,
            "secp256k1 or ed25519",
        ),
        (
            "Attest",
            json!({"report_data": "00".repeat(65)}),
            400,
            "too long",
        ),
        (
            "IssueCert",
            json!({"not_before": 2, "not_after": 2}),
            400,
            "not_before",
        ),
        ("AttestGpu", json!({"nonce": "00"}), 400, "32 bytes"),
        (
            "AttestGpu",
            json!({"nonce": "00".repeat(32)}),
            501,
            "not available",
        ),
    ] {
        let (status, body) = call(&guest, &format!("/v1/{method}"), request).await;
        assert_eq!(status, expected, "{method}: {body}");
        assert!(
            body["error"].as_str().unwrap().contains(part),
            "{method}: {body}"
        );
    }
}
