//! The rule that relates the quotas to memory and disk. The node, `synod doctor` and `synod deploy` all use it.
//! `docs/reference/limits.md` has the measurements behind its constants.

mod machine;

pub use machine::{disk_bytes, memory_bytes};

use crate::config::{Config, KvOptions};
use std::fmt;

const MIB: u64 = 1 << 20;
/// The program, the log's newest entries, and the writes that are in flight between nodes.
const PROCESS_BYTES: u64 = 128 * MIB;
/// Memory for each byte of state. A node holds two states while it receives a snapshot. While it writes one, it keeps
/// the values that have been compacted since. The allocator also keeps freed memory when the size of values changes.
const MEMORY_FACTOR: u64 = 2;
/// Clients get at least this fraction of the memory.
const CLIENT_DIVISOR: u64 = 8;
/// A large machine usually runs other programs too.
const CLIENT_BYTES_MAX: u64 = 4_096 * MIB;
/// A node that is too small for full buffers still stores this fraction of its memory.
const SMALL_NODE_DIVISOR: u64 = 16;
/// The allowance for the state that has no quota: counters, idempotency keys, sessions and accounts.
const OTHER_STATE_BYTES: u64 = 32 * MIB;
/// Disk for each byte of state: snapshots, and the log since the oldest of them.
const DISK_FACTOR: u64 = 7;
/// Operations for receipts, and the Merkle leaves with their copy during pruning.
const HISTORY_DISK_BYTES: u64 = 2_048 * MIB;
/// Estimates for a CVM's kernel, Docker, guest agent and file cache, and for its container images.
const GUEST_MEMORY_BYTES: u64 = 512 * MIB;
const GUEST_DISK_BYTES: u64 = 1_024 * MIB;

/// The largest replicated state that a node with this much memory accepts, as the quotas count it.
pub fn capacity_bytes(memory_bytes: u64) -> u64 {
    let left = (memory_bytes - memory_bytes / CLIENT_DIVISOR).saturating_sub(PROCESS_BYTES);
    (left / MEMORY_FACTOR).max(memory_bytes / SMALL_NODE_DIVISOR)
}

/// The etcd API's clients get half of what the quotas leave, but not the memory that full stores need at their peak.
pub(crate) fn client_bytes(memory_bytes: u64, quota_bytes: u64) -> u64 {
    (memory_bytes.saturating_sub(quota_bytes) / 2)
        .min(memory_bytes.saturating_sub(peak_bytes(quota_bytes + OTHER_STATE_BYTES)))
        .max(memory_bytes / CLIENT_DIVISOR)
        .min(CLIENT_BYTES_MAX)
}

fn peak_bytes(state_bytes: u64) -> u64 {
    PROCESS_BYTES + MEMORY_FACTOR * state_bytes
}

/// Checks that a CVM can hold its own system and the quotas of this `SYNOD_CONFIG`. An unknown size is not checked.
pub fn check_cvm(
    config: &str,
    memory_bytes: Option<u64>,
    disk_bytes: Option<u64>,
) -> Result<(), TooSmall> {
    let (kv, serves_apps) = KvOptions::measured(config);
    let quotas = Quotas::new(&kv, serves_apps);
    if let Some(found) = memory_bytes {
        quotas.check("memory", quotas.memory_bytes() + GUEST_MEMORY_BYTES, found)?;
    }
    if let Some(found) = disk_bytes {
        quotas.check("disk", quotas.disk_bytes() + GUEST_DISK_BYTES, found)?;
    }
    Ok(())
}

/// `kv-quota`, `kv-app-quota` and `kv-all-apps-quota` of this `SYNOD_CONFIG`, or their defaults.
pub fn configured_bytes(config: &str) -> [u64; 3] {
    let (kv, _) = KvOptions::measured(config);
    [kv.quota_bytes, kv.app_quota_bytes, kv.all_apps_quota_bytes]
}

/// The quotas that clients can fill.
#[derive(Clone, Copy, Debug)]
pub struct Quotas {
    shared_bytes: u64,
    /// `None` if no application can connect.
    apps_bytes: Option<u64>,
}

impl Quotas {
    fn new(kv: &KvOptions, serves_apps: bool) -> Self {
        Self {
            shared_bytes: kv.quota_bytes,
            apps_bytes: serves_apps.then_some(kv.all_apps_quota_bytes),
        }
    }

    /// The quotas of a node with these options.
    pub fn of(config: &Config) -> Self {
        Self::new(&config.kv, config.apps.is_some())
    }

    /// The quotas of the same node once the owner has set these.
    pub fn replaced(self, shared_bytes: u64, all_apps_bytes: u64) -> Self {
        Self {
            shared_bytes,
            apps_bytes: self.apps_bytes.map(|_| all_apps_bytes),
        }
    }

    pub(crate) fn total_bytes(self) -> u64 {
        self.shared_bytes + self.apps_bytes.unwrap_or(0)
    }

    fn state_bytes(self) -> u64 {
        self.total_bytes() + OTHER_STATE_BYTES
    }

    /// The memory that a node needs for them.
    pub fn memory_bytes(self) -> u64 {
        (peak_bytes(self.state_bytes()) * CLIENT_DIVISOR).div_ceil(CLIENT_DIVISOR - 1)
    }

    fn disk_bytes(self) -> u64 {
        HISTORY_DISK_BYTES + DISK_FACTOR * self.state_bytes()
    }

    /// Checks the memory that a node may use.
    pub fn check_memory(self, found_bytes: u64) -> Result<(), TooSmall> {
        self.check("memory", self.memory_bytes(), found_bytes)
    }

    /// Checks the size of a node's file system.
    pub fn check_disk(self, found_bytes: u64) -> Result<(), TooSmall> {
        self.check("disk", self.disk_bytes(), found_bytes)
    }

    fn check(
        self,
        resource: &'static str,
        needed_bytes: u64,
        found_bytes: u64,
    ) -> Result<(), TooSmall> {
        match found_bytes >= needed_bytes {
            true => Ok(()),
            false => Err(TooSmall {
                quotas: self,
                resource,
                needed_bytes,
                found_bytes,
            }),
        }
    }
}

impl fmt::Display for Quotas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "kv-quota = {} MiB", self.shared_bytes / MIB)?;
        match self.apps_bytes {
            Some(bytes) => write!(f, " and kv-all-apps-quota = {} MiB", bytes / MIB),
            None => Ok(()),
        }
    }
}

/// A machine has too little memory or disk for its quotas.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{}. {}", self.problem(), self.remedy())]
pub struct TooSmall {
    quotas: Quotas,
    resource: &'static str,
    needed_bytes: u64,
    found_bytes: u64,
}

impl TooSmall {
    /// Names the quotas and both sizes.
    pub fn problem(&self) -> String {
        let (needed, found) = (self.needed_bytes.div_ceil(MIB), self.found_bytes / MIB);
        format!(
            "with {}, a node needs {needed} MiB of {}, but has {found} MiB",
            self.quotas, self.resource
        )
    }

    /// Says what to do.
    pub fn remedy(&self) -> String {
        format!("Give it more {}, or lower the quota", self.resource)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cvm_must_hold_the_quotas_that_its_clients_can_fill() {
        let apps = "app-kms-roots = ['07']\n";
        for (config, memory_gib, disk_gib, lacking) in [
            ("", 4, 20, None),
            (apps, 4, 20, None),
            ("", 2, 20, None),
            (apps, 2, 20, Some("memory")),
            ("", 1, 20, Some("memory")),
            ("kv-quota = 64", 1, 20, None),
            ("kv-quota = '4GiB'", 4, 100, Some("memory")),
            ("KV_QUOTA = 4096", 16, 20, Some("disk")),
            ("kv-all-apps-quota = '4GiB'", 4, 100, Some("memory")),
        ] {
            let checked = check_cvm(config, Some(memory_gib << 30), Some(disk_gib << 30));
            assert_eq!(checked.err().map(|it| it.resource), lacking, "{config}");
            assert!(check_cvm(config, None, None).is_ok());
        }
    }

    #[test]
    fn a_node_that_passes_the_check_holds_its_quotas_beside_its_clients() {
        for mib in 1..=8_192 {
            let quotas = Quotas {
                shared_bytes: mib * MIB,
                apps_bytes: None,
            };
            let (memory, state) = (quotas.memory_bytes(), quotas.state_bytes());
            assert!(capacity_bytes(memory) >= state && capacity_bytes(memory - MIB) < state);
            assert!(peak_bytes(state) + client_bytes(memory, mib * MIB) <= memory);
        }
    }
}
