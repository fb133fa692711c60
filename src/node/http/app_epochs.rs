//! Keeps the owner from locking an application out with a minimum key epoch that its certificates do not reach.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use synod_wire::Address;

/// The highest app epoch with which each application has connected to this process.
#[derive(Default)]
pub(super) struct AppEpochs(Mutex<BTreeMap<Address, u32>>);

impl AppEpochs {
    fn all(&self) -> MutexGuard<'_, BTreeMap<Address, u32>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn record(&self, app: Address, epoch: u32) {
        let mut all = self.all();
        let highest = all.entry(app).or_default();
        *highest = epoch.max(*highest);
    }

    pub(super) fn check_minimum(
        &self,
        app: Address,
        (root, min): (u32, u32),
    ) -> Result<(), String> {
        if root > 0 {
            return Err(format!(
                "No certificate shows its root epoch, so this minimum would lock the application out. Pass \
                 --min-key-epoch 0.{min}. To refuse an old root, remove it from the nodes' app-kms-roots."
            ));
        }
        match self.all().get(&app) {
            Some(&highest) if highest < min => Err(format!(
                "The application's certificate has app epoch {highest}, so this minimum would lock it out. Reboot its \
                 CVMs first. To refuse it meanwhile, run synod app remove."
            )),
            _ => Ok(()),
        }
    }
}
