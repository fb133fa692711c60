//! Which firmware and image booted: by their measurements, or by the image's hash and the proof that ties it to them.
//!
//! ```text
//! image hash = SHA-256(checksum file)            the policy names it
//!   its line "<hash>  measurement.tdx.cbor"
//!     hash = SHA-256(measurement)                CBOR: MRTD (two ways of adding pages), digests of kernel, command line, initrd
//!       RTMR1 = replay[kernel, the four EFI events of every boot]
//!       RTMR2 = replay[command line, initrd]
//! ```
//!
//! Rule: `vm_config` is the host's text: nothing in it counts but bytes that hash to what the policy names.

mod measurement;

use crate::bench::{Bench, Ground, Line, one_of, printable};
use crate::config_id::Provider;
use crate::dcap::Td;
use crate::event_log;
use crate::policy::{Measured, Own, Policy};
use crate::verdict::Evidence;
use measurement::Image;
use serde::Deserialize;
use sha2::{Digest, Sha256};

/// Longest `vm_config`.
pub(crate) const VM_CONFIG_MAX: usize = 64 * 1024;
const PART: &str = "image";

/// Which registers the policy knows the value of.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Pinned {
    pub(crate) rtmr0: bool,
    /// RTMR1 and RTMR2.
    pub(crate) image: bool,
}

/// Judges MRTD, RTMR1 and RTMR2, and RTMR0 where a measurement names it. Either list is enough.
pub(crate) fn judge(
    bench: &mut Bench,
    ground: Ground,
    td: &Td,
    evidence: &Evidence<'_>,
    policy: &Policy,
) -> Pinned {
    let by_measurement = policy
        .measurements
        .iter()
        .filter(|measured| fits(measured, td));
    let by_measurement = by_measurement.max_by_key(|measured| measured.rtmr0.is_some());
    let proof = (!policy.os_image_hashes.is_empty()).then(|| {
        let (hash, image) = prove(evidence.vm_config, &policy.os_image_hashes)?;
        let [_, rtmr1, rtmr2, _] = td.rtmr;
        let booted = Measured {
            mrtd: td.mr_td,
            rtmr0: None,
            rtmr1,
            rtmr2,
        };
        image.check(&booted, evidence.event_log).map(|()| hash)
    });
    let how = match (by_measurement, &proof) {
        (Some(measured), _) => format!(
            "listed in measurements, RTMR0 {}",
            if measured.rtmr0.is_some() {
                "pinned"
            } else {
                "not pinned"
            }
        ),
        (None, Some(Ok(hash))) => format!("matches image {}", hex::encode(hash)),
        (None, Some(Err(why))) => format!("not listed in measurements; image proof: {why}"),
        (None, None) => "not listed in measurements".to_owned(),
    };
    let holds = by_measurement.is_some() || matches!(proof, Some(Ok(_)));
    let [rtmr0, rtmr1, rtmr2, _] = td.rtmr.map(hex::encode);
    let line = Line::new(
        PART,
        "firmware and image",
        wanted(policy),
        format!(
            "MRTD {}, RTMR0 {rtmr0}, RTMR1 {rtmr1}, RTMR2 {rtmr2}: {how}",
            hex::encode(td.mr_td)
        ),
    );
    bench.judge(ground, line, holds);
    Pinned {
        rtmr0: by_measurement.is_some_and(|measured| measured.rtmr0.is_some()),
        image: holds,
    }
}

fn wanted(policy: &Policy) -> String {
    let measurements = policy.measurements.iter().map(|measured| {
        let rtmr0 = measured.rtmr0.map(hex::encode);
        format!(
            "(MRTD {}, RTMR0 {}, RTMR1 {}, RTMR2 {})",
            hex::encode(measured.mrtd),
            rtmr0.unwrap_or_else(|| "any".to_owned()),
            hex::encode(measured.rtmr1),
            hex::encode(measured.rtmr2)
        )
    });
    let images = policy.os_image_hashes.iter().map(hex::encode);
    match (
        policy.measurements.is_empty(),
        policy.os_image_hashes.is_empty(),
    ) {
        (_, true) => one_of(measurements),
        (true, false) => format!("an image with {}", one_of(images)),
        (false, false) => format!(
            "{}, or an image with {}",
            one_of(measurements),
            one_of(images)
        ),
    }
}

fn fits(measured: &Measured, td: &Td) -> bool {
    let [rtmr0, rtmr1, rtmr2, _] = &td.rtmr;
    measured.mrtd == td.mr_td
        && measured.rtmr1 == *rtmr1
        && measured.rtmr2 == *rtmr2
        && measured.rtmr0.is_none_or(|pinned| pinned == *rtmr0)
}

#[derive(Deserialize)]
struct VmConfig {
    os_image_hash: Option<String>,
    tdx_measurement: Option<Proof>,
}

#[derive(Deserialize)]
struct Proof {
    checksum_file: String,
    measurement: String,
}

impl Policy {
    /// With `same_as_own`, also allows this node's image as other hosts measure it: one image has two MRTDs, depending on
    /// the host's QEMU version. `own` is the node's own evidence.
    ///
    /// The host writes `vm_config`, and could list any firmware in a proof of its own making. So the proof counts only
    /// for the image hash that the KMS returned with the keys, which the guest measured into RTMR3. Without such a proof
    /// the policy is unchanged.
    #[must_use]
    pub fn with_own_image(mut self, own: &Evidence<'_>) -> Self {
        if self.same_as_own {
            for measured in own_image(own).unwrap_or_default() {
                if !self.measurements.contains(&measured) {
                    self.measurements.push(measured);
                }
            }
        }
        self
    }
}

fn own_image(evidence: &Evidence<'_>) -> Option<Vec<Measured>> {
    // This also checks that the event log replays to the quote's RTMR3.
    let own = Own::of(evidence).ok()?;
    Provider::parse(&own.key_provider)
        .ok()
        .filter(|provider| provider.kind == "kms")?;
    let events = event_log::replay_rtmr3(evidence.event_log).ok()?;
    let vm_config = evidence.vm_config.filter(|it| it.len() <= VM_CONFIG_MAX);
    let (_, image) = prove(vm_config, &[events.os_image_hash()?]).ok()?;
    let measurements = image.measurements();
    measurements.contains(&own.measured).then_some(measurements)
}

/// The image hash that `vm_config` names, if its proof ties that hash to the `booted` registers.
pub(crate) fn proved_hash(evidence: &Evidence<'_>, booted: &Measured) -> Result<[u8; 32], String> {
    let vm_config = evidence.vm_config.filter(|it| it.len() <= VM_CONFIG_MAX);
    let config = vm_config.and_then(|text| serde_json::from_str::<VmConfig>(text).ok());
    let mut named = [0; 32];
    let text = config.and_then(|config| config.os_image_hash);
    hex::decode_to_slice(text.unwrap_or_default(), &mut named)
        .map_err(|_| "vm_config names no image hash")?;
    let (hash, image) = prove(vm_config, &[named])?;
    image.check(booted, evidence.event_log).map(|()| hash)
}

/// Follows the hashes from an allowed image hash down to the image's measurement file.
fn prove(vm_config: Option<&str>, allowed: &[[u8; 32]]) -> Result<([u8; 32], Image), String> {
    let vm_config = vm_config.ok_or("no vm_config in the evidence")?;
    let config: VmConfig = serde_json::from_str(vm_config)
        .map_err(|error| printable(&format!("vm_config is not valid JSON: {error}")))?;
    let named = config
        .os_image_hash
        .map_or_else(|| "none".to_owned(), |hash| printable(&hash));
    let Some(proof) = config.tdx_measurement else {
        return Err(format!(
            "vm_config names image {named} but has no proof (tdx_measurement)"
        ));
    };
    let checksums = base64(&proof.checksum_file).ok_or("its checksum_file is not base64")?;
    let measurement = base64(&proof.measurement).ok_or("its measurement is not base64")?;
    let hash: [u8; 32] = Sha256::digest(&checksums).into();
    if !allowed.contains(&hash) {
        return Err(format!(
            "its checksum file has hash {}, which is not allowed",
            hex::encode(hash)
        ));
    }
    if named != hex::encode(hash) {
        return Err(format!(
            "vm_config names image {named}, but the proof is for {}",
            hex::encode(hash)
        ));
    }
    let listed = listed(&checksums)?;
    let found = hex::encode(Sha256::digest(&measurement));
    if listed != found {
        return Err(format!(
            "its checksum file names measurement {}, found {found}",
            printable(&listed)
        ));
    }
    Ok((hash, Image::decode(&measurement)?))
}

/// The hash that a `sha256sum.txt` names for the measurement.
fn listed(checksums: &[u8]) -> Result<String, String> {
    let text = std::str::from_utf8(checksums).map_err(|_| "its checksum file is not UTF-8")?;
    let mut lines = text
        .lines()
        .filter_map(|line| line.split_once("  "))
        .filter(|(_, file)| *file == "measurement.tdx.cbor")
        .map(|(hash, _)| hash);
    match (lines.next(), lines.next()) {
        (Some(hash), None) => Ok(hash.to_owned()),
        _ => Err("its checksum file does not name measurement.tdx.cbor exactly once".to_owned()),
    }
}

/// RFC 4648 section 4 with padding; one text for one value.
fn base64(text: &str) -> Option<Vec<u8>> {
    const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    if !text.len().is_multiple_of(4) {
        return None;
    }
    let digits = text.trim_end_matches('=');
    if text.len() - digits.len() > 2 {
        return None;
    }
    let mut bytes = Vec::with_capacity(text.len() / 4 * 3);
    let (mut bits, mut count) = (0_u32, 0_u32);
    for digit in digits.bytes() {
        let value = ALPHABET.iter().position(|known| *known == digit)?;
        bits = (bits << 6 | u32::try_from(value).ok()?) & 0x3FFF;
        count += 6;
        if count >= 8 {
            count -= 8;
            bytes.push(u8::try_from(bits >> count & 0xFF).ok()?);
        }
    }
    let unused = bits & ((1 << count) - 1);
    (count < 6 && unused == 0).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const EMPTY: Evidence<'_> = Evidence {
        quote: &[],
        event_log: "",
        compose: None,
        vm_config: None,
        statement: None,
        key_chain: None,
    };

    #[test]
    fn base64_has_one_text_for_one_value() {
        for (text, bytes) in [
            ("", &b""[..]),
            ("Zg==", b"f"),
            ("Zm8=", b"fo"),
            ("Zm9v", b"foo"),
            ("Zm9vYmFy", b"foobar"),
            ("+/+/", &[0xFB, 0xFF, 0xBF]),
        ] {
            assert_eq!(base64(text).as_deref(), Some(bytes), "{text}");
        }
        for bad in [
            "Zg=", "Zg", "Zh==", "Zm9=", "Z===", "====", "Zm9v\n", "Zm 9", "Zg==Zg==", "-_-_", "é=",
        ] {
            assert_eq!(base64(bad), None, "{bad}");
        }
    }

    #[test]
    fn a_checksum_file_names_the_measurement_once() {
        assert_eq!(
            listed(b"aa  x\nbb  measurement.tdx.cbor\n").as_deref(),
            Ok("bb")
        );
        for bad in [
            &b"aa  x\n"[..],
            b"aa  measurement.tdx.cbor\nbb  measurement.tdx.cbor\n",
            b"aa  ./measurement.tdx.cbor\n",
            b"\xff",
        ] {
            assert!(listed(bad).is_err());
        }
    }

    #[test]
    fn a_measurement_fits_as_a_whole_and_two_empty_lists_allow_nothing() {
        let td = Td {
            mr_signer_seam: [0; 48],
            td_attributes: [0; 8],
            xfam: [0; 8],
            mr_td: [1; 48],
            mr_config_id: [0; 48],
            rtmr: [[2; 48], [3; 48], [4; 48], [5; 48]],
            report_data: [0; 64],
        };
        let judged = |change: fn(&mut Measured), pinned: bool| {
            let mut measured = Measured {
                mrtd: [1; 48],
                rtmr0: pinned.then_some([2; 48]),
                rtmr1: [3; 48],
                rtmr2: [4; 48],
            };
            change(&mut measured);
            let policy = Policy {
                measurements: vec![measured],
                ..Policy::default()
            };
            let mut bench = Bench::default();
            let pinned = judge(&mut bench, Ground::Proven, &td, &EMPTY, &policy);
            (pinned, bench.reason.is_none())
        };
        let pinned = |rtmr0, image| (Pinned { rtmr0, image }, image);
        assert_eq!(judged(|_| (), false), pinned(false, true));
        assert_eq!(judged(|_| (), true), pinned(true, true));
        let changes: [fn(&mut Measured); 4] = [
            |m| m.mrtd[0] ^= 1,
            |m| m.rtmr0 = Some([9; 48]),
            |m| m.rtmr1[0] ^= 1,
            |m| m.rtmr2[0] ^= 1,
        ];
        for change in changes {
            assert_eq!(judged(change, false), pinned(false, false));
        }
        let mut bench = Bench::default();
        judge(&mut bench, Ground::Proven, &td, &EMPTY, &Policy::default());
        assert!(bench.reason.is_some());
    }
}
