//! Recorded evidence from each platform of dstack, and a real RA-TLS certificate.

use super::{Ended, NO_VERDICT, REFUSED, VERIFIED, text, verify};
use crate::vectors;
use rustls::pki_types::{CertificateDer, pem::PemObject};
use std::path::{Path, PathBuf};

fn recordings(test: &str) -> Option<PathBuf> {
    Some(
        vectors::path(test, "platforms/README.md")?
            .parent()?
            .to_owned(),
    )
}

async fn as_recorded(file: &Path, collateral: &Path, policy: &Path, more: &[&str]) -> Ended {
    let files = [
        text(file),
        "--collateral",
        text(collateral),
        "--policy",
        text(policy),
    ];
    verify(
        &[
            &files,
            &["--any-age", "--json", "--at", "1795305600"][..],
            more,
        ]
        .concat(),
    )
    .await
}

#[tokio::test]
async fn a_certificate_verifies_only_with_the_key_that_its_quote_names() {
    let Some(dir) = recordings("ra_tls_certificate") else {
        return;
    };
    let collateral = dir.join("../dstack-0.6/collateral-20a06f-2026-11.json");
    let policy = dir.join("phala-0.6.5-policy-by-measurement.toml");
    let pem = std::fs::read_to_string(dir.join("phala-0.6.5-client-chain.pem")).unwrap();
    let chain = Vec::from_iter(
        CertificateDer::pem_slice_iter(pem.as_bytes()).map(|it| it.unwrap().to_vec()),
    );
    let windows = format!("\u{feff}{}", pem.replace('\n', "\r\n"));
    let mut other_key = chain[0].clone();
    // The BIT STRING of an uncompressed P-256 point.
    let key = other_key
        .windows(4)
        .position(|it| it == [3, 66, 0, 4])
        .unwrap();
    other_key[key + 10] ^= 1;
    let file = tempfile::NamedTempFile::new().unwrap();
    for (bytes, code, words) in [
        (pem.clone().into_bytes(), VERIFIED, "\"certificate\""),
        (
            windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            VERIFIED,
            "issuer",
        ),
        (other_key, REFUSED, "REFUSED: report data"),
        (chain[1].clone(), NO_VERDICT, "no evidence"),
        (pem.as_bytes()[..900].to_vec(), NO_VERDICT, "truncated"),
    ] {
        std::fs::write(&file, bytes).unwrap();
        as_recorded(file.path(), &collateral, &policy, &[])
            .await
            .with(code)
            .says(&[words]);
    }
}

#[tokio::test]
async fn google_cloud_verifies_by_the_hash_of_its_measurements() {
    let Some(dir) = recordings("google_cloud") else {
        return;
    };
    let [file, collateral, by_image] = [
        "gcp-0.6.6-getquote.json",
        "collateral-00806f05-2026-11.json",
        "gcp-0.6.6-policy-by-hash.toml",
    ]
    .map(|it| dir.join(it));
    let response: serde_json::Value =
        serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
    let data = ["--report-data", response["report_data"].as_str().unwrap()];
    let refused = as_recorded(&file, &collateral, &by_image, &data)
        .await
        .with(REFUSED)
        .json();
    let list = format!("os_image_hashes = [{}, ", refused["measurement_hash"]);
    let policy = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(
        &policy,
        std::fs::read_to_string(by_image)
            .unwrap()
            .replace("os_image_hashes = [", &list),
    )
    .unwrap();
    let verified = as_recorded(&file, &collateral, policy.path(), &data)
        .await
        .with(VERIFIED);
    assert!(verified.json()["image_warning"].is_null());
}

#[tokio::test]
async fn other_platforms_and_unsafe_images_are_named() {
    let Some(dir) = recordings("other_platforms") else {
        return;
    };
    for (file, code, name) in [
        ("sev-snp-attest.json", NO_VERDICT, "AMD SEV-SNP"),
        (
            "nitro-enclave-attest-v0.bin",
            NO_VERDICT,
            "AWS Nitro Enclaves",
        ),
        ("nitro-tpm-document.cose", NO_VERDICT, "AWS NitroTPM"),
        (
            "../dstack-0.6/phala-0.6.1-mrconfig3-getquote.json",
            REFUSED,
            "GHSA-c79w-3x5w-gmm5",
        ),
    ] {
        verify(&[text(&dir.join(file))])
            .await
            .with(code)
            .says(&[name]);
    }
}
