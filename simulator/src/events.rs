//! The boot event log of a simulated guest, and its replay into the four RTMRs.
//!
//! The registers are always computed from the events, so the log and the quote agree.

use serde::Serialize;
use sha2::{Digest, Sha256, Sha384};

/// `event_type` of the events that dstack itself measures.
pub(crate) const RUNTIME_EVENT: u32 = 0x0800_0001;
const FIRMWARE_EVENT: u32 = 6;

/// One event log entry, in the agent's JSON format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Event {
    /// RTMR index, 0 to 3.
    pub imr: u8,
    /// `RUNTIME_EVENT`, or a firmware event type.
    pub event_type: u32,
    /// 48 bytes in hex, or empty in a stripped log.
    pub digest: String,
    /// Event name.
    pub event: String,
    /// Payload in hex.
    pub event_payload: String,
}

/// The values that an instance measures into RTMR3 at boot.
pub(crate) struct Boot<'a> {
    /// The app id.
    pub app_id: &'a [u8; 20],
    /// SHA-256 of the compose file.
    pub compose_hash: &'a [u8; 32],
    /// Empty with `no_instance_id`.
    pub instance_id: &'a [u8],
    /// SHA-256 of the image's checksum file. It is measured only if a KMS has to verify it.
    pub os_image_hash: Option<&'a [u8; 32]>,
    /// JSON `{"name","id"}`.
    pub key_provider: &'a str,
    /// File system of the disk.
    pub storage_fs: &'a str,
}

/// All events of one boot, in the order in which a guest measures them.
pub(crate) fn boot_log(boot: &Boot<'_>) -> Vec<Event> {
    let mut log: Vec<Event> = (0..3).map(firmware).collect();
    log.extend([
        runtime("system-preparing", b""),
        runtime("app-id", boot.app_id),
        runtime("compose-hash", boot.compose_hash),
        runtime("instance-id", boot.instance_id),
        runtime("boot-mr-done", b""),
    ]);
    log.extend(
        boot.os_image_hash
            .map(|hash| runtime("os-image-hash", hash)),
    );
    log.extend([
        runtime("key-provider", boot.key_provider.as_bytes()),
        runtime("storage-fs", boot.storage_fs.as_bytes()),
        runtime("system-ready", b""),
    ]);
    log
}

/// The runtime events of a dstack 0.6 boot on a host without GPUs: those of [`boot_log`] and four more kinds.
pub(crate) fn runtime_log_0_6(
    boot: &Boot<'_>,
    init_script_hashes: &[[u8; 32]],
    app_epoch: Option<u32>,
) -> Vec<Event> {
    let mut log = Vec::new();
    for event in boot_log(boot).into_iter().filter(|event| event.imr == 3) {
        let following = match event.event.as_str() {
            "compose-hash" => init_script_hashes
                .iter()
                .map(|hash| runtime("init-script-hash", hash))
                .chain([runtime("gpu-policy-hash", &Sha256::digest(b"{}"))])
                .collect(),
            "key-provider" => {
                Vec::from_iter(app_epoch.map(|it| runtime("app-epoch", &it.to_be_bytes())))
            }
            "storage-fs" => vec![runtime("storage-encrypted", b"1")],
            _ => Vec::new(),
        };
        log.push(event);
        log.extend(following);
    }
    log
}

/// The log as `GetQuote` of dstack 0.6 returns it: every digest, and the payloads of named events only.
pub(crate) fn stripped_0_6(log: &[Event]) -> Vec<Event> {
    let mut log = log.to_vec();
    for event in log.iter_mut().filter(|event| event.event.is_empty()) {
        event.event_payload.clear();
    }
    log
}

/// The log as `GetQuote` of dstack 0.5 returns it: firmware events have no payload, and runtime events have no digest.
/// A verifier that relies on the supplied digests fails here, as it would on hardware.
pub(crate) fn stripped(log: &[Event]) -> Vec<Event> {
    log.iter()
        .cloned()
        .map(|mut event| {
            match event.imr {
                3 => event.digest.clear(),
                _ => event.event_payload.clear(),
            }
            event
        })
        .collect()
}

/// Replays one register: MR ← SHA-384(MR ‖ digest), from 48 zero bytes.
pub fn replay(log: &[Event], imr: u8) -> [u8; 48] {
    log.iter()
        .filter(|event| event.imr == imr)
        .fold([0; 48], |register, event| {
            let digest = hex::decode(&event.digest).expect("this module wrote the digest as hex");
            Sha384::new()
                .chain_update(register)
                .chain_update(digest)
                .finalize()
                .into()
        })
}

/// An RTMR3 event, with its digest computed as in dstack.
pub(crate) fn runtime(name: &str, payload: &[u8]) -> Event {
    let digest = Sha384::new()
        .chain_update(RUNTIME_EVENT.to_le_bytes())
        .chain_update(b":")
        .chain_update(name.as_bytes())
        .chain_update(b":")
        .chain_update(payload)
        .finalize();
    Event {
        imr: 3,
        event_type: RUNTIME_EVENT,
        digest: hex::encode(digest),
        event: name.to_owned(),
        event_payload: hex::encode(payload),
    }
}

fn firmware(imr: u8) -> Event {
    let payload = format!("dstack-simulator firmware, register {imr}, not a machine");
    measured(imr, FIRMWARE_EVENT, payload.as_bytes())
}

/// A firmware event whose digest is the hash of its payload.
pub(crate) fn measured(imr: u8, event_type: u32, payload: &[u8]) -> Event {
    Event {
        imr,
        event_type,
        digest: hex::encode(Sha384::digest(payload)),
        event: String::new(),
        event_payload: hex::encode(payload),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn system_ready_digest_matches_real_logs() {
        assert_eq!(
            runtime("system-ready", b"").digest,
            "1a76b2a80a0be71eae59f80945d876351a7a3fb8e9fd1ff1cede5734aa84ea11fd72b4edfbb6f04e5a85edd114c751bd"
        );
    }

    #[test]
    fn events_are_in_boot_order_with_an_optional_image_hash() {
        let mut boot = Boot {
            app_id: &[1; 20],
            compose_hash: &[2; 32],
            instance_id: &[],
            os_image_hash: Some(&[3; 32]),
            key_provider: "{}",
            storage_fs: "zfs",
        };
        let names = |boot: &Boot<'_>| -> Vec<String> {
            let runtime = boot_log(boot).into_iter().filter(|event| event.imr == 3);
            runtime.map(|event| event.event).collect()
        };
        let with = names(&boot);
        assert_eq!(
            with,
            [
                "system-preparing",
                "app-id",
                "compose-hash",
                "instance-id",
                "boot-mr-done",
                "os-image-hash",
                "key-provider",
                "storage-fs",
                "system-ready"
            ]
        );
        boot.os_image_hash = None;
        let without: Vec<String> = with.into_iter().filter(|n| n != "os-image-hash").collect();
        assert_eq!(names(&boot), without);
    }
}
