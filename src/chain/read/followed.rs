//! What a client that follows the cluster reads besides the hashes: the contract's devices.

use crate::read::Chain;
use crate::read::allow_list::{AllowList, ListChange};
use crate::{ChainError, abi};
use synod_attest::contract::HashHistory;
use synod_attest::policy::follow::{Change, FollowRule, Listed};
use synod_wire::{BlockRef, Hash};

impl AllowList {
    /// The age of each hash and device under a client's rule.
    pub fn followed(&self, rule: FollowRule) -> HashHistory {
        let changes = self.events.iter().filter_map(|event| {
            let (entry, is_addition) = match event.change {
                ListChange::Added(list, hash) => (Listed::Hash(list.entry(hash)), true),
                ListChange::Removed(list, hash) => (Listed::Hash(list.entry(hash)), false),
                ListChange::Other => {
                    let (device, is_addition) = event.device?;
                    (Listed::Device(device.0), is_addition)
                }
            };
            Some(Change {
                entry,
                is_addition,
                block: event.block.number,
                time: event.block.time,
                contract_from: event.contract_from,
            })
        });
        rule.history(self.block.time, self.unread_until, changes)
    }
}

impl Chain {
    /// Whether the device is on the contract's list at a recent block, whatever `allowAnyDevice` says.
    pub async fn lists_device(&self, device: Hash, at: BlockRef) -> Result<bool, ChainError> {
        let call = abi::allowedDeviceIdsCall {
            deviceId: device.0.into(),
        };
        self.call("allowedDeviceIds", &call, at.hash).await
    }
}
