//! The proof in `vm_config` that ties an OS image's hash to its boot measurements.
//!
//! ```text
//! image hash = SHA-256(checksum file)            the policy names it
//!   its line "<hash>  measurement.tdx.cbor"
//!     hash = SHA-256(measurement)                CBOR: MRTD (two ways of adding pages), digests of kernel, command line, initrd
//!       RTMR1 = replay[kernel, the four EFI events of every boot]
//!       RTMR2 = replay[command line, initrd]
//! ```
//!
//! The host writes `vm_config`, so only bytes that hash to an allowed image hash count.

mod measurement;

use crate::parse::{Evidence, VM_CONFIG_MAX};
use crate::text::printable;
use measurement::Image;
use serde::Deserialize;
use sha2::{Digest, Sha256};

/// One firmware and image, by what hardware measures of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Measured {
    /// Firmware.
    pub mrtd: [u8; 48],
    /// Virtual machine: CPUs, memory, ACPI tables. `None` = its log must replay, its value is not pinned.
    pub rtmr0: Option<[u8; 48]>,
    /// Kernel.
    pub rtmr1: [u8; 48],
    /// Command line and initrd.
    pub rtmr2: [u8; 48],
}

impl Measured {
    /// Names MRTD, RTMR1 and RTMR2 in a list of image hashes.
    pub fn hash(&self) -> [u8; 32] {
        let hash = Sha256::new_with_prefix("synod-measurements-v1:");
        hash.chain_update(self.mrtd)
            .chain_update(self.rtmr1)
            .chain_update(self.rtmr2)
            .finalize()
            .into()
    }
}

/// The hashes of dstack's development images, as far as they are known: that of 0.5.9.
const DEVELOPMENT_IMAGES: [&str; 1] =
    ["de9c74f0c85d0820ce075cb4a99f8e39f7b681be632907c5bf8bdc95ea72feb9"];

/// Whether this is the hash of a known development image, whose host can log in.
pub fn is_development_image(hash: &[u8; 32]) -> bool {
    DEVELOPMENT_IMAGES.contains(&hex::encode(hash).as_str())
}

impl Evidence<'_> {
    /// The name or hash by which `vm_config` shows a development image. A host can leave both out, so `None` does not
    /// prove a production image.
    pub fn development_image(&self) -> Option<String> {
        let config = config(self)?;
        let is_known = |text: &String| {
            hex::FromHex::from_hex(text).is_ok_and(|hash| is_development_image(&hash))
        };
        let name = config.image.as_ref().and_then(serde_json::Value::as_str);
        let name = name.filter(|it| it.split('-').any(|part| part == "dev"));
        name.map(printable)
            .or(config.os_image_hash.filter(is_known))
    }

    /// Whether `vm_config` claims Google Cloud. Google supplies the firmware there, so no image hash covers it.
    pub fn claims_google_cloud(&self) -> bool {
        config(self).is_some_and(|config| {
            config.gcp_measurement.is_some() && config.tdx_measurement.is_none()
        })
    }
}

fn config(evidence: &Evidence<'_>) -> Option<VmConfig> {
    serde_json::from_str(evidence.vm_config.filter(|it| it.len() <= VM_CONFIG_MAX)?).ok()
}

#[derive(Deserialize)]
struct VmConfig {
    gcp_measurement: Option<serde::de::IgnoredAny>,
    image: Option<serde_json::Value>,
    os_image_hash: Option<String>,
    tdx_measurement: Option<Proof>,
}

#[derive(Deserialize)]
struct Proof {
    checksum_file: String,
    measurement: String,
}

/// The image hash that `vm_config` names, if its proof ties that hash to the `booted` registers.
pub(crate) fn proved_hash(evidence: &Evidence<'_>, booted: &Measured) -> Result<[u8; 32], String> {
    let mut named = [0; 32];
    let text = config(evidence).and_then(|config| config.os_image_hash);
    hex::decode_to_slice(text.unwrap_or_default(), &mut named)
        .map_err(|_| "vm_config names no image hash")?;
    let (hash, image) = prove(evidence.vm_config, &[named])?;
    image.check(booted, evidence.event_log).map(|()| hash)
}

/// Follows the hashes from an allowed image hash down to the image's measurement file.
pub(crate) fn prove(
    vm_config: Option<&str>,
    allowed: &[[u8; 32]],
) -> Result<([u8; 32], Image), String> {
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

    #[test]
    fn base64_accepts_only_the_canonical_encoding() {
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
}
