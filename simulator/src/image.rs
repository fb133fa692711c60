//! The simulated dstack 0.6 OS image: what booting it measures, and the proof that ties those measurements to its hash.
//!
//! ```text
//! image hash = SHA-256(checksum file), which lists SHA-256(measurement), which lists the digests of the boot
//! ```

use crate::{
    events::{self, Event},
    host::Mrtd,
};
use sha2::{Digest, Sha256, Sha384};

// Event types from the TCG PC Client Platform Firmware Profile.
const EV_SEPARATOR: u32 = 4;
const EV_EVENT_TAG: u32 = 6;
const EV_PLATFORM_CONFIG_FLAGS: u32 = 10;
const EV_EFI_BOOT_SERVICES_APPLICATION: u32 = 0x8000_0003;
const EV_EFI_ACTION: u32 = 0x8000_0007;
const EV_EFI_PLATFORM_FIRMWARE_BLOB2: u32 = 0x8000_000A;

// These texts stand in for the files of the image.
const FIRMWARE: &[u8] = b"dstack-simulator: no firmware";
const KERNEL: &[u8] = b"dstack-simulator: no kernel";
const INITRD: &[u8] = b"dstack-simulator: no initrd";
const ROOTFS: &[u8] = b"dstack-simulator: no root file system";

const OVMF_VARIANT: &str = "pre202505";

/// The value of MRTD on this kind of host.
pub(crate) fn mr_td(mrtd: Mrtd) -> [u8; 48] {
    Sha384::new_with_prefix(FIRMWARE)
        .chain_update(mrtd.to_string())
        .finalize()
        .into()
}

/// `os_image_hash`.
pub(crate) fn hash() -> [u8; 32] {
    Sha256::digest(checksum_file()).into()
}

/// The events of RTMR0 to RTMR2, in boot order. Only RTMR0 depends on the host, through QEMU's ACPI tables.
pub(crate) fn firmware_log(mrtd: Mrtd) -> Vec<Event> {
    let acpi = |name: &str| Event {
        event: name.to_owned(),
        digest: hex::encode(Sha384::digest(format!("{name} {}", mrtd.qemu_version()))),
        ..events::measured(0, EV_PLATFORM_CONFIG_FLAGS, b"ACPI DATA")
    };
    let action = |text: &str| events::measured(1, EV_EFI_ACTION, text.as_bytes());
    // OVMF appends the initrd option and measures the result as a null-terminated UTF-16 string.
    let load_options: Vec<u8> = format!("{} initrd=initrd\0", cmdline())
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect();
    vec![
        events::measured(0, EV_EFI_PLATFORM_FIRMWARE_BLOB2, FIRMWARE),
        events::measured(0, EV_SEPARATOR, &[0; 4]),
        acpi("acpi-loader"),
        acpi("acpi-rsdp"),
        acpi("acpi-tables"),
        events::measured(1, EV_EFI_BOOT_SERVICES_APPLICATION, KERNEL),
        action("Calling EFI Application from Boot Option"),
        events::measured(1, EV_SEPARATOR, &[0; 4]),
        events::measured(2, EV_EVENT_TAG, &load_options),
        events::measured(2, EV_EVENT_TAG, INITRD),
        action("Exit Boot Services Invocation"),
        action("Exit Boot Services Returned with Success"),
    ]
}

/// `vm_config` with the image proof. As on real hosts, `qemu_single_pass_add_pages` does not predict the MRTD.
pub(crate) fn vm_config(os_image_hash: &[u8; 32], mrtd: Mrtd) -> String {
    format!(
        concat!(
            r#"{{"os_image_hash":"{}","cpu_count":2,"memory_size":2147483648,"qemu_single_pass_add_pages":true,"#,
            r#""pic":true,"qemu_version":"{}","pci_hole64_size":0,"hugepages":false,"num_gpus":0,"#,
            r#""num_nvswitches":0,"hotplug_off":false,"image":"dstack-simulator","host_share_mode":"9p","#,
            r#""ovmf_variant":"{}","tdx_attestation_variant":"lite","#,
            r#""tdx_measurement":{{"checksum_file":"{}","measurement":"{}"}},"spec_version":1}}"#
        ),
        hex::encode(os_image_hash),
        mrtd.qemu_version(),
        OVMF_VARIANT,
        base64(checksum_file().as_bytes()),
        base64(&measurement()),
    )
}

fn cmdline() -> String {
    format!(
        "console=ttyS0 init=/init panic=1 dstack.rootfs_hash={} dstack.rootfs_size={}",
        hex::encode(Sha256::digest(ROOTFS)),
        ROOTFS.len()
    )
}

/// `sha256sum.txt`.
fn checksum_file() -> String {
    [
        ("ovmf.fd", FIRMWARE),
        ("bzImage", KERNEL),
        ("initramfs.cpio.gz", INITRD),
        ("measurement.tdx.cbor", &measurement()),
    ]
    .map(|(name, content)| format!("{}  {name}\n", hex::encode(Sha256::digest(content))))
    .concat()
}

/// `measurement.tdx.cbor`, version 4.
fn measurement() -> Vec<u8> {
    let image = cbor::map(&[
        ("cmdline", cbor::text(&cmdline())),
        ("kernel_authenticode", cbor::bytes(&Sha384::digest(KERNEL))),
        ("kernel_header_normalized", vec![cbor::TRUE]),
        ("initrd_sha384", cbor::bytes(&Sha384::digest(INITRD))),
    ]);
    let mrtd = cbor::map(&[
        ("single_pass", cbor::bytes(&mr_td(Mrtd::SinglePass))),
        ("two_pass", cbor::bytes(&mr_td(Mrtd::TwoPass))),
    ]);
    let tdvf = cbor::map(&[
        ("ovmf", cbor::text(OVMF_VARIANT)),
        ("mrtd", mrtd),
        ("td_hob", cbor::bytes(&[0; 12])),
    ]);
    cbor::map(&[("version", vec![4]), ("image", image), ("tdvf", tdvf)])
}

/// The body of a PEM document is standard base64, so this needs no further dependency.
fn base64(bytes: &[u8]) -> String {
    pem_rfc7468::encode_string("DATA", pem_rfc7468::LineEnding::LF, bytes)
        .expect("the proof is a few hundred bytes long")
        .lines()
        .filter(|line| !line.starts_with('-'))
        .collect()
}

/// The part of RFC 8949 that the measurement needs.
mod cbor {
    pub(super) const TRUE: u8 = 0xF5;

    pub(super) fn bytes(value: &[u8]) -> Vec<u8> {
        [&head(2, value.len()), value].concat()
    }

    pub(super) fn text(value: &str) -> Vec<u8> {
        [&head(3, value.len()), value.as_bytes()].concat()
    }

    pub(super) fn map(entries: &[(&str, Vec<u8>)]) -> Vec<u8> {
        let mut encoded = head(5, entries.len());
        for (key, value) in entries {
            encoded.extend(text(key));
            encoded.extend(value);
        }
        encoded
    }

    fn head(major_type: u8, len: usize) -> Vec<u8> {
        match u8::try_from(len).expect("every item of the measurement is shorter than 256") {
            len @ ..24 => vec![major_type << 5 | len],
            len => vec![major_type << 5 | 24, len],
        }
    }
}
