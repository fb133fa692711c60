//! Shares a bounded table between clients. A client is refused once it holds as many places as remain free, so it can
//! take at most half of what the others leave.

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// A short hash of whatever identifies a client. It only selects a quota, and grants no access.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClientId([u8; 8]);

impl ClientId {
    /// The holder of keys whose entry names no client, which includes every key of feature level 1.
    pub(crate) const UNNAMED: Self = Self([0; 8]);

    /// The first 8 bytes of SHA-256("synod/client/v1" ‖ 0 ‖ `name`).
    pub fn of(name: &str) -> Self {
        let digest = Sha256::new_with_prefix(b"synod/client/v1\0").chain_update(name);
        let digest: [u8; 32] = digest.finalize().into();
        Self(*digest.first_chunk().expect("32 is more than 8"))
    }
}

/// How many of a table's `PLACES` each client holds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Quota<const PLACES: usize> {
    held: BTreeMap<ClientId, usize>,
    taken: usize,
}

impl<const PLACES: usize> Quota<PLACES> {
    pub(crate) fn has_room(&self, client: ClientId) -> bool {
        self.held.get(&client).unwrap_or(&0) + self.taken < PLACES
    }

    pub(crate) fn take(&mut self, client: ClientId) {
        *self.held.entry(client).or_default() += 1;
        self.taken += 1;
    }

    pub(crate) fn release(&mut self, client: ClientId) {
        let Entry::Occupied(mut held) = self.held.entry(client) else {
            unreachable!("only a place that was taken is released");
        };
        *held.get_mut() -= 1;
        if *held.get() == 0 {
            held.remove();
        }
        self.taken -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_greedy_client_gets_half_of_what_is_left() {
        let mut quota = Quota::<16>::default();
        let clients = ["a", "b", "c", "d", "e", "f"].map(ClientId::of);
        let held = clients.map(|client| {
            let before = quota.taken;
            while quota.has_room(client) {
                quota.take(client);
            }
            quota.taken - before
        });
        assert_eq!(held, [8, 4, 2, 1, 1, 0]);
        for (client, held) in clients.into_iter().zip(held) {
            (0..held).for_each(|_| quota.release(client));
        }
        assert_eq!(quota, Quota::default());
    }
}
