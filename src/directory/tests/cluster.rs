//! A cluster in memory, with a quota, crashes and nodes that lie.

use bytes::Bytes;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use synod_directory::{
    Attributes, Directory, Epoch, Error, Head, RESERVE_BYTES, RecordId, Storage, Tree,
};
use zeroize::Zeroizing;

#[derive(Default)]
pub struct State {
    pub records: BTreeMap<RecordId, (Bytes, i64)>,
    pub head: Head,
    pub value: u64,
    pub quota_bytes: Option<u64>,
    /// The caller crashes after this many more steps.
    pub steps_left: Option<u32>,
    /// The nodes below this number return the oldest record in place of any other.
    pub liars: usize,
    pub epoch: u8,
    pub oldest_epoch: u8,
    /// A cold start loses the next record.
    pub loses_put: bool,
    /// Runs between a download and its claim.
    pub before_claim: Option<Box<dyn FnOnce() + Send>>,
    had_cold_start: bool,
    has_reserve: bool,
    serial: i64,
}

impl State {
    pub fn used_bytes(&self) -> u64 {
        let records: u64 = self
            .records
            .values()
            .map(|it| it.0.len() as u64 + 320)
            .sum();
        records + u64::from(self.has_reserve) * RESERVE_BYTES
    }

    fn fit(&self, bytes: u64) -> Result<(), Error> {
        let fits = self
            .quota_bytes
            .is_none_or(|quota| self.used_bytes() + bytes <= quota);
        fits.then_some(()).ok_or(Error::Full)
    }
}

#[derive(Clone, Default)]
pub struct Cluster {
    state: Arc<Mutex<State>>,
    claimed: u64,
    node: usize,
}

impl Cluster {
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub fn start(&self) -> Result<Directory, Error> {
        Directory::claim(Box::new(self.clone()), Tree::new(Attributes::default()))
    }

    pub fn committed(&self) -> Result<Tree, Error> {
        Directory::read(Box::new(self.clone()))
    }

    fn step(&self) -> Result<MutexGuard<'_, State>, Error> {
        let mut state = self.state();
        if let Some(left) = &mut state.steps_left {
            *left = left.checked_sub(1).ok_or(Error::Stopped)?;
        }
        Ok(state)
    }
}

impl Storage for Cluster {
    fn head(&mut self) -> Result<Head, Error> {
        Ok(self.step()?.head)
    }

    fn claim(&mut self) -> Result<Head, Error> {
        let hook = self.state().before_claim.take();
        hook.into_iter().for_each(|hook| hook());
        let value = self.step()?.value + 1;
        self.state().value = value;
        self.claimed = value;
        self.head()
    }

    fn advance(&mut self, head: Head) -> Result<bool, Error> {
        self.confirm()?;
        if std::mem::take(&mut self.state().had_cold_start) {
            return Ok(false);
        }
        self.claimed += 1;
        self.state().value += 1;
        self.state().head = head;
        self.step().map(|_| true)
    }

    fn confirm(&mut self) -> Result<(), Error> {
        (self.step()?.value == self.claimed)
            .then_some(())
            .ok_or(Error::Stopped)
    }

    fn list(&mut self, first: u64, _: u64) -> Result<BTreeMap<RecordId, i64>, Error> {
        let state = self.step()?;
        let listed = state.records.iter().filter(|(id, _)| id.number >= first);
        Ok(listed.map(|(id, it)| (*id, it.1)).collect())
    }

    fn get(&mut self, ids: &[RecordId]) -> Result<Vec<Bytes>, Error> {
        let state = self.step()?;
        let found = ids.iter().filter_map(|id| match self.node < state.liars {
            true => state.records.values().next(),
            false => state.records.get(id),
        });
        Ok(found.map(|it| it.0.clone()).collect())
    }

    fn put(&mut self, id: RecordId, record: Bytes) -> Result<i64, Error> {
        let mut state = self.step()?;
        state.fit(record.len() as u64 + 320)?;
        let revision = state.serial;
        match std::mem::take(&mut state.loses_put) {
            true => state.had_cold_start = true,
            false => _ = state.records.insert(id, (record, revision)),
        }
        Ok(revision)
    }

    fn discard(&mut self, ids: &[RecordId]) -> Result<(), Error> {
        self.step()
            .map(|mut it| it.records.retain(|id, _| !ids.contains(id)))
    }

    fn collect(&mut self, first: u64) -> Result<(), Error> {
        self.step()?.fit(320)?;
        self.confirm()?;
        self.step()
            .map(|mut it| it.records.retain(|id, _| id.number >= first))
    }

    fn reserve(&mut self) -> Result<(), Error> {
        let mut state = self.step()?;
        state.fit(u64::from(!state.has_reserve) * RESERVE_BYTES)?;
        state.has_reserve = true;
        Ok(())
    }

    fn release(&mut self) -> Result<(), Error> {
        self.step().map(|mut it| it.has_reserve = false)
    }

    fn nodes(&self) -> usize {
        3
    }

    fn next_node(&mut self) {
        self.node = (self.node + 1) % self.nodes();
    }

    fn epoch(&self) -> Epoch {
        [self.state().epoch; 9]
    }

    fn secret(&mut self, epoch: Epoch) -> Result<Zeroizing<[u8; 32]>, Error> {
        let is_served = epoch[0] >= self.state().oldest_epoch;
        is_served
            .then(|| [epoch[0]; 32].into())
            .ok_or(Error::Stopped)
    }

    fn salt(&mut self) -> [u8; 32] {
        self.state().serial += 1;
        Sha256::digest(self.state().serial.to_be_bytes()).into()
    }
}
