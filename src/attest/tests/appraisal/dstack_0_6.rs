//! A real dstack 0.6.1 boot: MRCONFIGID version 3, image measurement version 4, and one image on two kinds of host.
//!
//! The recorded registers are signed again under the simulator's root, so a changed field reaches its own check
//! instead of failing at the quote's signature.

use crate::own::SEED;
use crate::real::PHALA;
use crate::real_boots::{Boot, boot, vm_config};
use dstack_simulator::hardware::{Hardware, QuoteForm};
use pem_rfc7468::LineEnding;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use synod_attest::{Evidence, Outcome, Own, Policy, event_log};

/// Edits the runtime events, and extends RTMR3 as a guest would have.
fn with_events(boot: &Boot, edit: impl FnOnce(&mut Vec<Value>)) -> Boot {
    boot.with(|it| {
        let mut lines = it.lines();
        edit(&mut lines);
        for line in lines.iter_mut().filter(|line| line["imr"] == 3) {
            line["digest"] = "".into();
        }
        it.log = serde_json::to_string(&lines).unwrap();
        it.report.rtmr[3] = event_log::replay_rtmr3(&it.log).unwrap().digest;
    })
}

fn position(lines: &[Value], event: &str) -> usize {
    lines.iter().position(|it| it["event"] == event).unwrap()
}

fn with_payload(boot: &Boot, event: &str, payload: &[u8]) -> Boot {
    with_events(boot, |lines| {
        let at = position(lines, event);
        lines[at]["event_payload"] = hex::encode(payload).into();
    })
}

fn event(name: &str, payload: &[u8]) -> Value {
    json!({"imr": 3, "event_type": 0x0800_0001, "digest": "", "event": name, "event_payload": hex::encode(payload)})
}

#[test]
fn each_field_of_the_launch_document_is_bound_and_named() {
    let Some(boot) = boot(
        "each_field_of_the_launch_document_is_bound_and_named",
        PHALA,
    ) else {
        return;
    };
    assert_eq!(boot.report.mr_config_id[0], 3);
    let checks = boot.passes("as recorded");
    let config_id = checks.iter().find(|it| it.name == "MRCONFIGID").unwrap();
    assert_eq!(config_id.outcome, Outcome::Passed);

    let provider = &boot.policy.key_providers[0];
    let other_kind = provider.replace("kms", "tpm");
    let other_id = provider.replace("3059", "3058");
    let script = with_events(&boot, |lines| {
        let at = position(lines, "instance-id");
        lines.insert(at, event("init-script-hash", &[1; 32]));
    });
    let changed = |event, payload: &[u8]| with_payload(&boot, event, payload);
    for (field, changed) in [
        ("app_id", changed("app-id", &[1; 20])),
        ("compose_hash", changed("compose-hash", &[1; 32])),
        (
            "key_provider",
            changed("key-provider", other_kind.as_bytes()),
        ),
        (
            "key_provider_id",
            changed("key-provider", other_id.as_bytes()),
        ),
        ("init_script_hashes", script),
    ] {
        let verdict = changed.verdict();
        let mut checks = verdict.checks().iter();
        let check = checks.find(|it| it.name == "MRCONFIGID").unwrap();
        assert_eq!(check.outcome, Outcome::Failed, "{field}");
        let named = format!("launched with {field} ");
        assert!(check.expected.contains(&named), "{field}: {check:?}");
    }
    // The verifier knows no other instance id, so it can only show the document that it tried.
    let check = changed("instance-id", &[1; 20]).failed("instance_id");
    assert_eq!(check.name, "MRCONFIGID");
    let tried = format!(r#""instance_id":"{}""#, "01".repeat(20));
    assert!(check.expected.contains(&tried), "{check:?}");

    let check = boot.with(|it| it.report.mr_config_id[0] = 4).failed("v4");
    assert!(check.expected.contains("version 1, 2 or 3"), "{check:?}");
}

#[test]
fn events_after_system_ready_do_not_enter_the_launch_document() {
    let test = "events_after_system_ready_do_not_enter_the_launch_document";
    let Some(boot) = boot(test, PHALA) else {
        return;
    };
    let late = |lines: &mut Vec<Value>| lines.push(event("init-script-hash", &[1; 32]));
    with_events(&boot, late).passes("written by the application");
}

fn base64(bytes: &[u8]) -> String {
    let pem = pem_rfc7468::encode_string("X", LineEnding::LF, bytes).unwrap();
    pem.lines().filter(|line| !line.starts_with('-')).collect()
}

fn measurement(boot: &Boot) -> Vec<u8> {
    let config = vm_config(boot);
    let text = config["tdx_measurement"]["measurement"].as_str().unwrap();
    let lines: Vec<_> = text.as_bytes().chunks(64).collect();
    let body = lines.join(&b'\n');
    let pem = [b"-----BEGIN X-----\n", &body[..], b"\n-----END X-----\n"].concat();
    pem_rfc7468::decode_vec(&pem).unwrap().1
}

/// The offset just after a key of the measurement file.
fn after(cbor: &[u8], key: &str) -> usize {
    let mut windows = cbor.windows(key.len());
    windows.position(|it| it == key.as_bytes()).unwrap() + key.len()
}

/// Shows a self-consistent proof for another measurement file, and returns the image hash that it proves.
fn show_image(boot: &mut Boot, measurement: &[u8]) -> [u8; 32] {
    let digest = hex::encode(Sha256::digest(measurement));
    let checksums = format!("{digest}  measurement.tdx.cbor\n");
    let hash: [u8; 32] = Sha256::digest(&checksums).into();
    let proof =
        json!({"checksum_file": base64(checksums.as_bytes()), "measurement": base64(measurement)});
    let config = json!({"os_image_hash": hex::encode(hash), "tdx_measurement": proof});
    boot.vm_config = Some(config.to_string());
    hash
}

/// The recorded boot on a host with the image's other MRTD.
fn on_other_host(boot: &Boot) -> Boot {
    let cbor = measurement(boot);
    let at = after(&cbor, "single_pass") + 2;
    let other = boot.with(|it| it.report.mr_td = cbor[at..at + 48].try_into().unwrap());
    assert_ne!(other.report.mr_td, boot.report.mr_td);
    other
}

#[test]
fn each_field_of_the_image_proof_is_bound_and_named() {
    let Some(mut boot) = boot("each_field_of_the_image_proof_is_bound_and_named", PHALA) else {
        return;
    };
    let hash = crate::vectors::hex(&vm_config(&boot), "os_image_hash");
    boot.policy.measurements.clear();
    boot.policy.os_image_hashes = vec![hash];
    boot.passes("as recorded");
    on_other_host(&boot).passes("the other MRTD");

    for (pointer, value, reason) in [
        ("/os_image_hash", "00".repeat(32), "vm_config names"),
        (
            "/tdx_measurement/checksum_file",
            base64(b"x"),
            "not allowed",
        ),
        (
            "/tdx_measurement/measurement",
            base64(b"x"),
            "names measurement",
        ),
    ] {
        let mut config = vm_config(&boot);
        *config.pointer_mut(pointer).unwrap() = value.into();
        let changed = boot.with(|it| it.vm_config = Some(config.to_string()));
        let check = changed.failed(pointer);
        assert!(check.found.contains(reason), "{pointer}: {check:?}");
    }
    // Even if the policy allows the changed image, the registers are not those of that image.
    for (key, offset, reason) in [
        ("version", 0, "version 5; versions 3 and 4 are supported"),
        ("console=", 0, "image.cmdline gives"),
        ("dstack.rootfs_", 0, "no dstack.rootfs_hash"),
        ("kernel_authenticode", 2, "image.kernel_authenticode gives"),
        ("initrd_sha384", 2, "image.initrd_sha384 gives"),
        ("two_pass", 2, "tdvf.mrtd gives"),
    ] {
        let mut cbor = measurement(&boot);
        let at = after(&cbor, key) + offset;
        cbor[at] ^= 1;
        let changed = boot.with(|it| it.policy.os_image_hashes = vec![show_image(it, &cbor)]);
        let check = changed.failed(key);
        assert!(check.found.contains(reason), "{key}: {check:?}");
    }
}

/// The policy that a node with this boot derives from `same_as_own`.
fn same_as(own: &Boot, same_as_own: bool) -> Policy {
    let quote = Hardware::new(&SEED)
        .unwrap()
        .quote(QuoteForm::V4, &own.report);
    let evidence = Evidence {
        quote: &quote,
        event_log: &own.log,
        compose: None,
        vm_config: own.vm_config.as_deref(),
        statement: None,
        key_chain: None,
    };
    let policy = Policy {
        same_as_own,
        ..Policy::default()
    };
    let policy = policy.with_own(&Own::of(&evidence).unwrap());
    policy.with_own_image(&evidence)
}

#[test]
fn same_as_own_admits_both_mrtds_of_its_image_and_no_third() {
    let test = "same_as_own_admits_both_mrtds_of_its_image_and_no_third";
    let Some(one) = boot(test, PHALA) else {
        return;
    };
    let two = on_other_host(&one);
    for (own, peer) in [(&one, &two), (&two, &one)] {
        let peer = peer.with(|it| it.policy = same_as(own, true));
        peer.passes("the same image on another host");
        let third = peer.with(|it| it.report.mr_td[0] ^= 1);
        assert_eq!(third.failed("other firmware").part, "image");
    }
    assert_eq!(same_as(&one, false).measurements, []);
}

#[test]
fn a_host_cannot_add_firmware_to_same_as_own() {
    let Some(honest) = boot("a_host_cannot_add_firmware_to_same_as_own", PHALA) else {
        return;
    };
    // The host writes a proof that fits this guest and also lists firmware of its choice.
    let mut cbor = measurement(&honest);
    let at = after(&cbor, "single_pass") + 2;
    cbor[at..at + 48].fill(0xEE);
    let mut forged = honest.clone();
    let hash = show_image(&mut forged, &cbor);
    let mrtds = |own: &Boot| same_as(own, true).measurements.len();
    assert_eq!((mrtds(&honest), mrtds(&forged)), (2, 1));

    // Only the KMS's answer, logged once and before the application starts, selects the image.
    let from_kms = with_payload(&forged, "os-image-hash", &hash);
    assert_eq!(mrtds(&from_kms), 2);
    let logged_twice = with_events(&forged, |lines| {
        let at = position(lines, "os-image-hash");
        lines.insert(at, event("os-image-hash", &hash));
    });
    let logged_late = with_events(&from_kms, |lines| {
        let moved = lines.remove(position(lines, "os-image-hash"));
        lines.push(moved);
    });
    let without_kms = with_payload(&from_kms, "key-provider", br#"{"name":"none","id":""}"#);
    let other_kernel = from_kms.with(|it| it.report.rtmr[1][0] ^= 1);
    for own in [logged_twice, logged_late, without_kms, other_kernel] {
        assert_eq!(mrtds(&own), 1);
    }
}
