//! Checks certificates, CRLs and signed JSON with independent parsers.

mod served;

use dstack_simulator::hardware::{
    Certificate, CollateralSpec, Fault, Hardware, ISSUED_EVERY_S, PckCa, PlatformSpec, Window,
};
use dstack_simulator::{World, WorldSpec};
use p256::ecdsa::{Signature, VerifyingKey, signature::Verifier as _};
use serde_json::Value;
use std::time::{SystemTime, UNIX_EPOCH};
use x509_parser::{
    certificate::X509Certificate, pem::Pem, prelude::FromDer as _,
    revocation_list::CertificateRevocationList,
};

const SEED: [u8; 32] = [7; 32];
/// 2026-02-19, the first day of a collateral week.
const NOW: u64 = 1_771_500_000;

fn hardware() -> Hardware {
    Hardware::new(&SEED).unwrap()
}

fn now() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap()
        .as_secs()
}

/// The DER certificates of a PEM text.
fn certificates(pem: &str) -> Vec<Vec<u8>> {
    Pem::iter_from_buffer(pem.as_bytes())
        .map(|pem| pem.unwrap().contents)
        .collect()
}

fn parsed(der: &[u8]) -> X509Certificate<'_> {
    let (rest, certificate) = X509Certificate::from_der(der).unwrap();
    assert!(rest.is_empty());
    certificate
}

fn common_name<'a>(certificate: &'a X509Certificate<'_>) -> &'a str {
    certificate
        .subject()
        .iter_common_name()
        .next()
        .unwrap()
        .as_str()
        .unwrap()
}

#[test]
fn certificates_chain_to_the_root_and_have_the_right_key_usage() {
    let made = hardware();
    for (which, names, ca) in [
        (
            Certificate::Pck,
            &[
                "Simulator PCK Certificate",
                "Simulator PCK Platform CA",
                "Simulator Root CA",
            ][..],
            false,
        ),
        (
            Certificate::TcbSigner,
            &["Simulator TCB Signing", "Simulator Root CA"],
            false,
        ),
        (
            Certificate::PckCa,
            &["Simulator PCK Platform CA", "Simulator Root CA"],
            true,
        ),
        (Certificate::Root, &["Simulator Root CA"], true),
    ] {
        let chain = certificates(&made.chain_pem(which));
        assert_eq!(chain.len(), names.len());
        assert_eq!(chain[0], made.der(which));
        for (at, (der, name)) in chain.iter().zip(names).enumerate() {
            let certificate = parsed(der);
            assert_eq!(common_name(&certificate), *name);
            let issuer = chain.get(at + 1).unwrap_or(der);
            let issuer = parsed(issuer);
            assert_eq!(certificate.issuer(), issuer.subject());
            certificate
                .verify_signature(Some(issuer.public_key()))
                .unwrap();
        }
        let first = parsed(&chain[0]);
        let constraints = first.basic_constraints().unwrap();
        assert_eq!(constraints.is_some_and(|found| found.value.ca), ca);
        let usage = first.key_usage().unwrap().unwrap().value;
        assert_eq!((usage.key_cert_sign(), usage.crl_sign()), (ca, ca));
        assert_eq!(usage.digital_signature(), !ca);
    }
}

#[test]
fn pck_certificate_describes_the_platform() {
    let platform = PlatformSpec {
        ca: PckCa::Processor,
        pce_svn: 300,
        ppid: Some([0x99; 16]),
        ..PlatformSpec::default()
    };
    let made = Hardware::build(&SEED, platform.clone()).unwrap();
    let pck = parsed(made.der(Certificate::Pck));
    assert!(pck.issuer().to_string().contains("Processor"));
    let oid = x509_parser::oid_registry::Oid::from(&[1, 2, 840, 113_741, 1, 13, 1]).unwrap();
    let extension = pck.get_extension_unique(&oid).unwrap().unwrap();
    assert!(!extension.critical);
    let (rest, parts) = x509_parser::der_parser::parse_der(extension.value).unwrap();
    assert!(rest.is_empty());
    let parts: Vec<_> = parts
        .as_sequence()
        .unwrap()
        .iter()
        .map(|part| {
            let part = part.as_sequence().unwrap();
            assert_eq!(part.len(), 2);
            (part[0].as_oid().unwrap().to_id_string(), &part[1])
        })
        .collect();
    let value = |suffix: u8| {
        let name = format!("1.2.840.113741.1.13.1.{suffix}");
        parts.iter().find(|part| part.0 == name).unwrap().1
    };
    assert_eq!(parts.len(), 7);
    assert_eq!(value(1).as_slice().unwrap(), [0x99; 16]);
    assert_eq!(value(3).as_slice().unwrap(), platform.pce_id);
    assert_eq!(value(4).as_slice().unwrap(), platform.fmspc);
    let tcb = value(2).as_sequence().unwrap();
    let of = |at: usize| &tcb[at].as_sequence().unwrap()[1];
    assert_eq!(tcb.len(), 18);
    for (at, svn) in platform.cpu_svn.iter().enumerate() {
        assert_eq!(of(at).as_u32().unwrap(), u32::from(*svn));
    }
    assert_eq!(of(16).as_u32().unwrap(), 300);
    assert_eq!(of(17).as_slice().unwrap(), platform.cpu_svn);
}

#[test]
fn crls_are_signed_by_their_cas_and_list_the_revoked_certificates() {
    let made = hardware();
    let mut spec = CollateralSpec::of_week(made.platform(), NOW);
    spec.root_crl.revoked = vec![Certificate::PckCa, Certificate::TcbSigner];
    spec.pck_crl.number = 77;
    let collateral = made.collateral(&spec).unwrap();
    for (der, owner, revoked, number) in [
        (
            &collateral.root_ca_crl,
            Certificate::Root,
            vec![Certificate::PckCa, Certificate::TcbSigner],
            spec.root_crl.number,
        ),
        (&collateral.pck_crl, Certificate::PckCa, vec![], 77),
    ] {
        let (rest, list) = CertificateRevocationList::from_der(der).unwrap();
        assert!(rest.is_empty());
        let owner = parsed(made.der(owner));
        assert_eq!(list.issuer(), owner.subject());
        list.verify_signature(owner.public_key()).unwrap();
        assert_eq!(list.crl_number().unwrap(), &number.into());
        let window = Window::of_week(NOW);
        let time = |unix: u64| i64::try_from(unix).unwrap();
        assert_eq!(list.last_update().timestamp(), time(window.issued));
        assert_eq!(list.next_update().unwrap().timestamp(), time(window.until));
        let found: Vec<_> = list
            .iter_revoked_certificates()
            .map(|entry| entry.user_certificate.clone())
            .collect();
        let expected: Vec<_> = revoked
            .iter()
            .map(|which| parsed(made.der(*which)).tbs_certificate.serial.clone())
            .collect();
        assert_eq!(found, expected);
    }
}

#[test]
fn tcb_info_and_qe_identity_verify_against_their_issuer_chains() {
    let made = hardware();
    for signer in [
        Certificate::TcbSigner,
        Certificate::Pck,
        Certificate::PckCa,
        Certificate::Root,
    ] {
        let mut spec = CollateralSpec::of_week(made.platform(), NOW);
        spec.tcb_info.signer = signer;
        spec.qe_identity.signer = signer;
        let collateral = made.collateral(&spec).unwrap();
        for (text, signature, chain) in [
            (
                &collateral.tcb_info,
                &collateral.tcb_info_signature,
                &collateral.tcb_info_issuer_chain,
            ),
            (
                &collateral.qe_identity,
                &collateral.qe_identity_signature,
                &collateral.qe_identity_issuer_chain,
            ),
        ] {
            let chain = certificates(chain);
            assert_eq!(chain[0], made.der(signer));
            let signer = parsed(&chain[0]);
            let point = &signer.public_key().subject_public_key.data;
            let key = VerifyingKey::from_sec1_bytes(point).unwrap();
            let signature = Signature::from_slice(signature).unwrap();
            key.verify(text.as_bytes(), &signature).unwrap();
            assert!(
                key.verify(text.replacen('1', "2", 1).as_bytes(), &signature)
                    .is_err()
            );
        }
    }
}

#[test]
fn tcb_info_and_qe_identity_have_intels_fields() {
    let made = hardware();
    let spec = CollateralSpec::of_week(made.platform(), NOW);
    let collateral = made.collateral(&spec).unwrap();
    let info: Value = serde_json::from_str(&collateral.tcb_info).unwrap();
    assert_eq!(info["id"], "TDX");
    assert_eq!(info["version"], 3);
    assert_eq!(info["issueDate"], "2026-02-19T00:00:00Z");
    assert_eq!(info["nextUpdate"], "2026-03-21T00:00:00Z");
    assert_eq!(info["fmspc"], "FF53494D0001");
    assert_eq!(info["tcbEvaluationDataNumber"], 20);
    assert_eq!(info["tdxModule"]["attributesMask"], "FF".repeat(8));
    assert_eq!(info["tdxModuleIdentities"][1]["id"], "TDX_01");
    let levels = info["tcbLevels"].as_array().unwrap();
    assert_eq!(levels.len(), 3);
    assert_eq!(levels[0]["tcbStatus"], "UpToDate");
    assert!(levels[0].get("advisoryIDs").is_none(), "as Intel writes it");
    assert_eq!(levels[1]["advisoryIDs"][0], "SIMULATED-SA-00001");
    assert_eq!(levels[0]["tcb"]["sgxtcbcomponents"][1]["svn"], 5);
    assert_eq!(levels[0]["tcb"]["tdxtcbcomponents"][2]["svn"], 2);
    assert_eq!(levels[0]["tcb"]["pcesvn"], 11);

    let identity: Value = serde_json::from_str(&collateral.qe_identity).unwrap();
    assert_eq!(
        (&identity["id"], &identity["version"]),
        (&"TD_QE".into(), &2.into())
    );
    assert_eq!(identity["isvprodid"], 2);
    assert_eq!(identity["tcbLevels"][0]["tcb"]["isvsvn"], 6);
    assert!(!collateral.to_json().contains("Intel"));
}

#[test]
fn collateral_depends_only_on_seed_and_week() {
    let world = |seed| World::build(WorldSpec::new(seed)).unwrap();
    let begin = Window::of_week(NOW).issued;
    let first = world(SEED).collateral(begin);
    assert_eq!(first, world(SEED).collateral(begin + ISSUED_EVERY_S - 1));
    assert_ne!(first, world(SEED).collateral(begin + ISSUED_EVERY_S));
    assert_ne!(first, world([8; 32]).collateral(begin));
    for extreme in [0, 1, u64::MAX] {
        for fault in Fault::ALL.map(Some).into_iter().chain([None]) {
            let spec = WorldSpec {
                fault,
                ..WorldSpec::new(SEED)
            };
            assert!(!World::build(spec).unwrap().collateral(extreme).is_empty());
        }
    }
}

#[test]
fn readme_lists_every_fault_with_its_part_and_description() {
    let page = include_str!("../../README.md");
    let rows: Vec<&str> = page
        .lines()
        .skip_while(|line| *line != "<!-- faults -->")
        .skip(4)
        .take_while(|line| line.starts_with('|'))
        .collect();
    let expected: Vec<String> = Fault::ALL
        .iter()
        .map(|fault| format!("| `{fault}` | {} | {} |", fault.part(), fault.about()))
        .collect();
    assert_eq!(rows, expected, "in README.md:\n{}", expected.join("\n"));
}
