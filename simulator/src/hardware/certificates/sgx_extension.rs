//! The SGX extension of a PCK certificate (Intel's OID 1.2.840.113741.1.13.1), with simulated values.

use super::PlatformSpec;
use crate::{keys, pki::der};
use rcgen::CustomExtension;

const OID: [u64; 7] = [1, 2, 840, 113_741, 1, 13, 1];
const INTEGER: u8 = 0x02;
const OCTETS: u8 = 0x04;
const SEQUENCE: u8 = 0x30;

/// Builds the extension with all seven fields, as Intel's Platform CA does.
pub(super) fn sgx_extension(seed: &[u8; 32], platform: &PlatformSpec) -> CustomExtension {
    let identity = keys::from_seed(seed, "ppid", 0);
    let (_, platform_instance) = identity.split_at(16);
    let ppid = platform.ppid.unwrap_or_else(|| keys::ppid(seed));
    let mut tcb: Vec<Vec<u8>> = (1u8..)
        .zip(platform.cpu_svn)
        .map(|(n, svn)| entry(&[2, n], &integer(u16::from(svn))))
        .collect();
    tcb.push(entry(&[2, 17], &integer(platform.pce_svn)));
    tcb.push(entry(&[2, 18], &der(OCTETS, &platform.cpu_svn)));
    let configuration: Vec<u8> = (1u8..)
        .zip(platform.flags)
        .flat_map(|(n, on)| entry(&[7, n], &der(0x01, &[if on { 0xFF } else { 0 }])))
        .collect();
    let all = [
        entry(&[1], &der(OCTETS, &ppid)),
        entry(&[2], &der(SEQUENCE, &tcb.concat())),
        entry(&[3], &der(OCTETS, &platform.pce_id)),
        entry(&[4], &der(OCTETS, &platform.fmspc)),
        entry(&[5], &der(0x0A, &[platform.sgx_type])),
        entry(&[6], &der(OCTETS, platform_instance)),
        entry(&[7], &der(SEQUENCE, &configuration)),
    ];
    CustomExtension::from_oid_content(&OID, der(SEQUENCE, &all.concat()))
}

/// SEQUENCE { OID 1.2.840.113741.1.13.1.`suffix`, value }
fn entry(suffix: &[u8], value: &[u8]) -> Vec<u8> {
    const PREFIX: [u8; 9] = [0x2A, 0x86, 0x48, 0x86, 0xF8, 0x4D, 0x01, 0x0D, 0x01];
    let oid = der(0x06, &[&PREFIX[..], suffix].concat());
    der(SEQUENCE, &[oid, value.to_vec()].concat())
}

/// Encodes a minimal DER INTEGER, with a leading zero only where one is needed to keep it positive.
fn integer(value: u16) -> Vec<u8> {
    let [high, low] = value.to_be_bytes();
    match (high, low) {
        (0, 0..=127) => der(INTEGER, &[low]),
        (0, _) | (1..=127, _) => der(INTEGER, &[high, low]),
        _ => der(INTEGER, &[0, high, low]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_are_minimal_and_positive() {
        for (value, bytes) in [
            (0, &[2, 1, 0][..]),
            (127, &[2, 1, 127]),
            (128, &[2, 2, 0, 128]),
            (256, &[2, 2, 1, 0]),
            (0x8000, &[2, 3, 0, 0x80, 0]),
        ] {
            assert_eq!(integer(value), bytes, "{value}");
        }
    }
}
