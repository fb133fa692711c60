//! Tests the PCS client on loopback, with real collateral and with faulty servers.

use super::*;
use crate::{
    Cache, Floors, Place, source,
    testing::{B0C06F, Reply, escaped, intel, ok, pccs, serve, status},
};
use dstack_simulator::{
    DEVELOPMENT_COMPOSE, Guest, InstanceConfig, Traits, World, serve as serve_world,
};
use std::{
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};
use synod_attest::{Evidence, Expected, PckCa, Policy, TrustRoots, appraise, quote::platform_id};

const TCB: &str = "/tdx/certification/v4/tcb";
const QE: &str = "/tdx/certification/v4/qe";
const PCK: &str = "/sgx/certification/v4/pckcrl";

/// Fetches from a PCCS that sends `reply` on one route, and returns the error.
async fn lied_to(route: &'static str, reply: Reply) -> CollateralError {
    let running = serve(move |path| match path.starts_with(route) {
        true => reply.clone(),
        false => pccs(&intel(), path),
    })
    .await;
    source(&running.place()).fetch(B0C06F).await.unwrap_err()
}

#[tokio::test]
async fn collateral_from_a_pccs_matches_intels_byte_for_byte() {
    let running = serve(|path| pccs(&intel(), path)).await;
    let fetched = source(&running.place()).fetch(B0C06F).await.unwrap();
    assert_eq!(fetched, intel());
    assert_eq!(running.asked().len(), 4);
}

#[tokio::test]
async fn hex_crls_and_the_older_chain_header_are_accepted() {
    let running = serve(|path| {
        let it = intel();
        let tcb_chain = escaped(&it.tcb_info_issuer_chain);
        let pck_chain = escaped(&it.pck_crl_issuer_chain);
        let body = format!(
            "{{\"signature\":\"{}\",\n\"tcbInfo\": {} }}",
            it.tcb_info_signature, it.tcb_info
        );
        match path {
            p if p.starts_with(TCB) => ok(
                &[("sgx-tcb-info-issuer-chain", &tcb_chain)],
                body.as_bytes(),
            ),
            p if p.starts_with(PCK) => ok(
                &[("sgx-pck-crl-issuer-chain", &pck_chain)],
                format!("{}\n", it.pck_crl.to_uppercase()).as_bytes(),
            ),
            ROOT_CRL => ok(&[], &hex::decode(&it.root_ca_crl).unwrap()),
            other => pccs(&it, other),
        }
    })
    .await;
    assert_eq!(
        source(&running.place()).fetch(B0C06F).await.unwrap(),
        intel()
    );
}

#[tokio::test]
async fn a_platform_that_the_server_does_not_know_is_named() {
    let running = serve(|path| pccs(&intel(), path)).await;
    let platform = PlatformId {
        fmspc: [0xff; 6],
        ca: PckCa::Platform,
    };
    let why = source(&running.place()).fetch(platform).await.unwrap_err();
    assert!(matches!(&why, CollateralError::Unknown { .. }), "{why}");
    assert!(why.to_string().contains("FMSPC ffffffffffff"), "{why}");
}

#[tokio::test]
async fn collateral_of_another_platform_is_refused() {
    let body = format!(
        "{{\"tcbInfo\":{},\"signature\":\"{}\"}}",
        intel().tcb_info.replace("B0C06F000000", "90C06F000000"),
        intel().tcb_info_signature
    );
    let chain = escaped(&intel().tcb_info_issuer_chain);
    let why = lied_to(
        TCB,
        ok(&[("TCB-Info-Issuer-Chain", &chain)], body.as_bytes()),
    )
    .await;
    let reported = why.to_string();
    assert!(
        reported.contains("expected collateral for FMSPC b0c06f000000, found FMSPC 90c06f000000"),
        "{reported}"
    );
}

#[tokio::test]
async fn a_missing_header_is_named() {
    let tcb = format!(
        "{{\"tcbInfo\":{},\"signature\":\"{}\"}}",
        intel().tcb_info,
        intel().tcb_info_signature
    );
    let qe = format!(
        "{{\"enclaveIdentity\":{},\"signature\":\"{}\"}}",
        intel().qe_identity,
        intel().qe_identity_signature
    );
    for (route, body, name) in [
        (
            TCB,
            tcb.into_bytes(),
            "TCB-Info-Issuer-Chain or SGX-TCB-Info-Issuer-Chain",
        ),
        (QE, qe.into_bytes(), "SGX-Enclave-Identity-Issuer-Chain"),
        (
            PCK,
            hex::decode(intel().pck_crl).unwrap(),
            "SGX-PCK-CRL-Issuer-Chain",
        ),
    ] {
        let why = lied_to(route, ok(&[], &body)).await.to_string();
        assert!(
            why.contains(&format!("expected the header {name}, found none")),
            "{why}"
        );
    }
}

#[tokio::test]
async fn invalid_response_error_names_its_route() {
    let chains = [
        (
            "TCB-Info-Issuer-Chain",
            escaped(&intel().tcb_info_issuer_chain),
        ),
        (
            "SGX-Enclave-Identity-Issuer-Chain",
            escaped(&intel().tcb_info_issuer_chain),
        ),
        (
            "SGX-PCK-CRL-Issuer-Chain",
            escaped(&intel().pck_crl_issuer_chain),
        ),
    ];
    let headers: Vec<(&str, &str)> = chains.iter().map(|(n, v)| (*n, v.as_str())).collect();
    let deep = format!("{{\"tcbInfo\":{}", "[".repeat(100_000));
    for route in [TCB, QE, PCK, ROOT_CRL] {
        for body in ["", "<html>sign in</html>", "{}", "null", "0", "30", &deep] {
            let why = lied_to(route, ok(&headers, body.as_bytes())).await;
            let CollateralError::Malformed { from, found, .. } = &why else {
                panic!("{route} {body:.20}: {why}");
            };
            assert!(from.contains(route), "{route}: {from}");
            assert!(found.len() < 400, "{found}");
        }
        let why = lied_to(route, status("503 Service Unavailable")).await;
        assert!(
            matches!(why, CollateralError::Status { status: 503, .. }),
            "{why}"
        );
    }
}

#[tokio::test]
async fn collateral_too_large_for_an_evidence_document_is_refused() {
    let text = intel()
        .tcb_info
        .replacen('{', &format!("{{{}", " ".repeat(ENDORSEMENTS_MAX)), 1);
    let body = format!(
        "{{\"tcbInfo\":{text},\"signature\":\"{}\"}}",
        intel().tcb_info_signature
    );
    let chain = escaped(&intel().tcb_info_issuer_chain);
    let why = lied_to(
        TCB,
        ok(&[("TCB-Info-Issuer-Chain", &chain)], body.as_bytes()),
    )
    .await;
    assert!(
        matches!(
            why,
            CollateralError::TooLarge {
                limit: ENDORSEMENTS_MAX,
                ..
            }
        ),
        "{why}"
    );
}

#[tokio::test]
async fn root_crl_can_come_from_a_separate_server() {
    let elsewhere = serve(|_| ok(&[], &hex::decode(intel().root_ca_crl).unwrap())).await;
    let running = serve(|path| pccs(&intel(), path)).await;
    let transport = |place| match place {
        Place::Http(server) => Transport::to(&server),
        other => panic!("expected a server, found {other:?}"),
    };
    let mut pcs = Pcs::new(transport(running.place()));
    assert!(pcs.root_crl.is_none());
    pcs.root_crl = Some((transport(elsewhere.place()), INTEL_ROOT_CRL.1));
    assert_eq!(pcs.fetch(B0C06F).await.unwrap(), intel());
    assert!(
        elsewhere
            .asked()
            .concat()
            .starts_with("GET /IntelSGXRootCA.der ")
    );
    assert!(!running.asked().concat().contains(ROOT_CRL));
}

#[test]
fn only_intels_pcs_uses_the_crl_url_in_intels_root_certificate() {
    let pcs = |text: &str| match text.parse() {
        Ok(Place::Http(server)) => Pcs::new(Transport::to(&server)),
        other => panic!("expected a server, found {other:?}"),
    };
    let (transport, path) = pcs("https://api.trustedservices.intel.com")
        .root_crl
        .unwrap();
    let address = format!("{}{path}", transport.name());
    assert!(
        pcs("https://api.trustedservices.intel.com.evil.example")
            .root_crl
            .is_none()
    );
    let root = intel().tcb_info_issuer_chain;
    let root: Vec<u8> = pem(&root).pop().unwrap();
    let digest: [u8; 32] = <sha2::Sha256 as sha2::Digest>::digest(&root).into();
    assert_eq!(digest, synod_attest::INTEL_ROOT);
    assert!(
        root.windows(address.len())
            .any(|window| window == address.as_bytes()),
        "{address} is not in Intel's root certificate"
    );
}

fn pem(chain: &str) -> Vec<Vec<u8>> {
    use rustls::pki_types::{CertificateDer, pem::PemObject};
    CertificateDer::pem_slice_iter(chain.as_bytes())
        .map(|it| it.unwrap().to_vec())
        .collect()
}

/// The signatures must still verify over the extracted texts.
#[tokio::test]
async fn simulator_evidence_verifies_with_collateral_from_its_socket_and_port() {
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("a.sock");
    let world = Arc::new(World::new(&[3; 32], DEVELOPMENT_COMPOSE.to_owned(), None).unwrap());
    let mut config = InstanceConfig::new(socket.clone(), [4; 32]);
    config.http = Some("127.0.0.1:0".parse().unwrap());
    let running = serve_world(world.clone(), vec![config]).await.unwrap();
    let port = running.served().next().unwrap().http.unwrap();
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap()
        .as_secs();
    let shown = Guest::boot(world.clone(), &[4; 32], Traits::default()).evidence(&[7; 64]);
    let platform = platform_id(&shown.quote).unwrap();
    let roots = TrustRoots::with_simulator(world.root_certificate_sha256());
    for place in [
        format!("unix:{}", socket.display()),
        format!("http://{port}"),
    ] {
        let floors = Arc::new(Floors::default());
        let cache = Cache::new(source(&place.parse().unwrap()), Arc::clone(&floors));
        let endorsements = cache.get(platform, now).await.unwrap();
        let judge = |endorsements: &Endorsements| {
            let evidence = Evidence {
                quote: &shown.quote,
                event_log: &shown.event_log,
                compose: None,
                vm_config: None,
                statement: None,
                key_chain: None,
            };
            let expected = Expected::default();
            appraise(
                &evidence,
                Some(endorsements),
                &expected,
                &Policy::default(),
                &roots,
                now,
            )
        };
        let verdict = judge(&endorsements);
        let number = verdict
            .platform()
            .unwrap_or_else(|| panic!("{verdict}"))
            .evaluation_number;
        cache.accepted(platform, &endorsements, number);
        assert_eq!(floors.evaluation_number(platform), number);
        // One extra space in the signed text invalidates the signature.
        let mut altered = (*endorsements).clone();
        altered.tcb_info.insert(1, ' ');
        assert!(judge(&altered).platform().is_none());
    }
    let other = PlatformId {
        ca: PckCa::Processor,
        ..platform
    };
    let place = format!("unix:{}", socket.display()).parse().unwrap();
    let why = source(&place).fetch(other).await.unwrap_err();
    assert!(matches!(why, CollateralError::Unknown { .. }), "{why}");
}
