//! The rules of a client that follows its cluster: the membership contract says which code, processors and voters count.
//!
//! The contract delays hashes but not devices, so the client counts both delays itself, from the contract's events. The
//! caller reads the chain.

pub use super::delay::Listed;

use super::delay::{ContractRule, HashAge, HashHistory};
use super::{ClientPolicy, Policy, PolicyRefused, read};
use crate::date::utc;
use std::collections::BTreeSet;

/// The policy's `contract_delay_s` and `follow_from_block`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FollowRule {
    /// How long an addition waits.
    pub delay: ContractRule,
    /// Additions up to this block precede the policy, so they do not wait.
    pub from_block: u64,
}

/// An event that adds an entry to the contract's lists, or removes it.
#[derive(Clone, Copy, Debug)]
pub struct Change {
    /// The hash or device.
    pub entry: Listed,
    /// False for a removal.
    pub is_addition: bool,
    /// The number of its block.
    pub block: u64,
    /// The time of its block.
    pub time: u64,
    /// The end of the contract's own delay, or 0.
    pub contract_from: u64,
}

impl FollowRule {
    /// The age of each entry at `block_time`. `changes` are all those later than `unread_until`, oldest first.
    pub fn history(
        self,
        block_time: u64,
        unread_until: Option<u64>,
        changes: impl IntoIterator<Item = Change>,
    ) -> HashHistory {
        let mut history = HashHistory::new(self.delay, block_time, unread_until);
        for change in changes {
            let delay_s = match change.block <= self.from_block {
                true => 0,
                false => self.delay.delay_s,
            };
            let end = change.time.saturating_add(delay_s);
            let times = (change.time, end.max(change.contract_from));
            history.set(change.entry, change.is_addition.then_some(times));
        }
        history
    }
}

/// A processor that does not count.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("processor {} {cause}", hex::encode(.device))]
pub struct DeviceRefused {
    device: [u8; 32],
    cause: DeviceCause,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
enum DeviceCause {
    #[error("was removed from the contract")]
    Removed,
    #[error("is not on the contract's list")]
    Unlisted,
    #[error("is new, and counts from {}", utc(*.effective_at))]
    Pending { effective_at: u64 },
    #[error("has no event that added it")]
    NeverAdded,
    #[error("is of unknown age")]
    UnknownAge,
}

/// Too few of the contract's voters have signed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "it needs the signatures of {needed} of the contract's {voters} voters on different processors, and has {found}"
)]
pub struct TooFewSigners {
    needed: usize,
    voters: usize,
    found: usize,
}

/// Fails unless a processor counts. `is_listed` is the result of `allowedDeviceIds` at the block of `history`.
/// `isAppAllowed` cannot replace it, because `allowAnyDevice` makes that skip the list without a delay.
pub fn check_device(
    device: [u8; 32],
    is_listed: bool,
    history: &HashHistory,
) -> Result<(), DeviceRefused> {
    let cause = match history.age_of(Listed::Device(device)) {
        HashAge::Removed => DeviceCause::Removed,
        _ if !is_listed => DeviceCause::Unlisted,
        HashAge::Matured { .. } | HashAge::Old => return Ok(()),
        HashAge::Pending { effective_at, .. } => DeviceCause::Pending { effective_at },
        HashAge::NeverAdded => DeviceCause::NeverAdded,
        HashAge::Unknown => DeviceCause::UnknownAge,
    };
    Err(DeviceRefused { device, cause })
}

/// The policy for a node with this compose file. Unless the policy lists key providers, the node must use the KMS that
/// its compose file names. A new KMS key therefore waits like any other upgrade.
pub fn for_compose(policy: &Policy, app_compose: &str) -> Policy {
    let mut policy = policy.clone();
    if policy.key_providers.is_empty() {
        let json: serde_json::Value = serde_json::from_str(app_compose).unwrap_or_default();
        let id = json.get("key_provider_id").and_then(|it| it.as_str());
        let id = id.filter(|it| hex::decode(it.trim_start_matches("0x")).is_ok());
        policy.key_providers.extend(id.map(str::to_owned));
    }
    policy
}

/// One boot of a node: its token and its session key.
pub type Boot = (u64, [u8; 33]);

/// The contract's voters at one block.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Voters {
    /// Each as it has last registered.
    pub seated: BTreeSet<Boot>,
    /// During bootstrap, the number of voters that the first election needs. Otherwise 0.
    pub founders: usize,
}

impl Voters {
    /// Fails unless a majority of the voters, and at least `least` of them, have signed on different processors.
    /// `signers` are those whose evidence has passed, each with its processor.
    pub fn check_majority<'a>(
        &self,
        signers: impl IntoIterator<Item = (Boot, &'a str)>,
        least: usize,
    ) -> Result<(), TooFewSigners> {
        let current = signers.into_iter().filter(|it| self.seated.contains(&it.0));
        let (boots, processors): (BTreeSet<_>, BTreeSet<_>) = current.unzip();
        let voters = self.seated.len().max(self.founders);
        let (found, needed) = (boots.len().min(processors.len()), least.max(voters / 2 + 1));
        match found >= needed {
            true => Ok(()),
            false => Err(TooFewSigners {
                needed,
                voters,
                found,
            }),
        }
    }
}

/// Reads a client's policy file, with its `contract_delay_s` and `follow_from_block`.
pub fn read_policy(
    text: &str,
) -> Result<(ClientPolicy, Option<ContractRule>, Option<u64>), PolicyRefused> {
    let mut parsed = read::any_file(text)?;
    let (rule, from_block) = (parsed.node.contract.take(), parsed.follow_from_block.take());
    let survive_compromised_node = std::mem::take(&mut parsed.survive_compromised_node);
    let client = ClientPolicy {
        survive_compromised_node,
        ..parsed.for_client()?
    };
    let why = match (from_block, rule) {
        (Some(_), None) => "follow_from_block needs contract_delay_s. Set it to the nodes' delay",
        // A listed hash would pass without the contract, even after its removal.
        (Some(_), _) if !client.policy.compose_hashes.is_empty() => {
            "with follow_from_block, the contract lists the compose hashes. Remove compose_hashes"
        }
        _ => return Ok((client, rule, from_block)),
    };
    Err(PolicyRefused::Toml(why.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::NodePolicy;
    use crate::policy::delay::ListedHash;

    const RULE: FollowRule = FollowRule {
        delay: ContractRule { delay_s: 100 },
        from_block: 10,
    };
    const DEVICE: [u8; 32] = [1; 32];

    /// Each event is whether it adds, its block and its time. The whole delay was read.
    fn history(entry: Listed, now: u64, events: &[(bool, u64, u64)]) -> HashHistory {
        let changes = events.iter().map(|&(is_addition, block, time)| Change {
            entry,
            is_addition,
            block,
            time,
            contract_from: 0,
        });
        RULE.history(now, Some(now - 100), changes)
    }

    fn counts(now: u64, events: &[(bool, u64, u64)]) -> bool {
        check_device(DEVICE, true, &history(Listed::Device(DEVICE), now, events)).is_ok()
    }

    #[test]
    fn a_device_counts_from_the_second_its_delay_ends() {
        assert!(!counts(1_099, &[(true, 11, 1_000)]));
        assert!(counts(1_100, &[(true, 11, 1_000)]));
    }

    #[test]
    fn only_additions_before_the_policy_count_at_once() {
        assert!(counts(1_000, &[(true, 10, 1_000)]));
        // Two blocks can have the same time.
        assert!(!counts(1_000, &[(true, 11, 1_000)]));
        let hash = ListedHash::Compose(DEVICE);
        let age = |block| history(Listed::Hash(hash), 1_000, &[(true, block, 1_000)]).age(hash);
        assert!(matches!(age(10), HashAge::Matured { .. }));
        assert!(matches!(age(11), HashAge::Pending { .. }));
    }

    #[test]
    fn a_founding_device_waits_after_it_was_removed_and_added_again() {
        let events = [(true, 5, 1_000), (false, 20, 1_010), (true, 21, 1_020)];
        assert!(!counts(1_015, &events[..2]));
        assert!(!counts(1_119, &events));
        assert!(counts(1_120, &events));
        // The removal may be older than the events that were read.
        assert!(!counts(1_119, &events[2..]));
    }

    #[test]
    fn a_device_without_a_recent_event_needs_the_list_and_the_whole_delay() {
        let check = |is_listed, unread_until| {
            check_device(DEVICE, is_listed, &RULE.history(1_000, unread_until, [])).is_ok()
        };
        assert!(check(true, Some(900)));
        assert!(!check(false, Some(900)));
        assert!(!check(true, Some(901)));
        assert!(!check(true, None));
    }

    #[test]
    fn a_hash_lends_its_age_to_no_device() {
        let hash = Listed::Hash(ListedHash::Compose(DEVICE));
        let change = |entry, block| Change {
            entry,
            is_addition: true,
            block,
            time: 990,
            contract_from: 0,
        };
        let changes = [change(Listed::Device(DEVICE), 11), change(hash, 1)];
        assert!(check_device(DEVICE, true, &RULE.history(1_000, None, changes)).is_err());
    }

    fn has_majority(seated: u64, founders: usize, signers: &[(u64, u8, &str)]) -> bool {
        let seated = (1..=seated).map(|token| (token, [0; 33])).collect();
        let signers = signers.iter().map(|it| ((it.0, [it.1; 33]), it.2));
        let voters = Voters { seated, founders };
        voters.check_majority(signers, 1).is_ok()
    }

    #[test]
    fn the_majority_follows_the_number_of_voters() {
        let two = [(1, 0, "a"), (2, 0, "b")];
        assert!(has_majority(3, 0, &two) && !has_majority(4, 0, &two));
        assert!(has_majority(5, 0, &[two[0], two[1], (5, 0, "c")]));
        assert!(has_majority(1, 0, &two[..1]) && !has_majority(0, 0, &two));
        // The first node to register is no majority.
        assert!(!has_majority(1, 3, &two[..1]));
        let one = Voters {
            seated: [(1, [0; 33])].into(),
            founders: 0,
        };
        assert!(one.check_majority([((1, [0; 33]), "a")], 2).is_err());
    }

    #[test]
    fn only_current_voters_on_different_processors_count() {
        for second in [(2, 0, "a"), (1, 0, "b"), (2, 9, "b"), (4, 0, "b")] {
            assert!(!has_majority(3, 0, &[(1, 0, "a"), second]), "{second:?}");
        }
    }

    #[test]
    fn the_compose_file_names_the_kms_unless_the_policy_does() {
        let (open, event) = (Policy::default(), r#"{"name":"kms","id":"ab"}"#);
        let allows = |policy, compose| for_compose(policy, compose).allows_key_provider(event);
        assert!(allows(&open, r#"{"key_provider_id":"ab"}"#));
        for compose in [
            r#"{"key_provider_id":"cd"}"#,
            r#"{"key_provider_id":""}"#,
            "{}",
            "",
        ] {
            assert!(!allows(&open, compose), "{compose}");
        }
        let pinned = Policy {
            key_providers: vec!["cd".to_owned()],
            ..Policy::default()
        };
        assert!(!allows(&pinned, r#"{"key_provider_id":"ab"}"#));
    }

    #[test]
    fn only_guard_and_the_sidecar_read_the_protection_from_a_compromised_node() {
        const TEXT: &str = "Survive-Compromised-Node = 'yes'";
        assert!(read_policy(TEXT).unwrap().0.survive_compromised_node);
        assert!(!read_policy("").unwrap().0.survive_compromised_node);
        assert!(NodePolicy::from_toml(TEXT).is_err() && ClientPolicy::from_toml(TEXT).is_err());
    }

    #[test]
    fn no_reader_drops_the_rule() {
        const TEXT: &str = "contract_delay_s = 100\nfollow_from_block = 10\n";
        let (_, rule, from_block) = read_policy(TEXT).unwrap();
        assert_eq!((rule, from_block), (Some(RULE.delay), Some(10)));
        assert_eq!(read_policy("contract_delay_s = 100").unwrap().2, None);
        assert!(NodePolicy::from_toml(TEXT).is_err());
        assert!(ClientPolicy::with_contract_rule(TEXT).is_err());
        assert!(read_policy("follow_from_block = 10").is_err());
        assert!(read_policy(&format!("{TEXT}compose_hashes = '{}'", "ab".repeat(32))).is_err());
    }
}
