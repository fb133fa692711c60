//! The result of the last TCB check, and its gauges.

use super::{Metrics, Named, Numbers, lock};
use synod_api::types::{Tcb, TcbState};

impl Metrics {
    pub(crate) fn show_tcb(&self, tcb: Tcb) {
        *lock(&self.numbers.tcb) = Some(tcb);
    }

    pub(crate) fn tcb(&self) -> Option<Tcb> {
        lock(&self.numbers.tcb).clone()
    }
}

impl Numbers {
    /// A gauge is absent while its value is unknown.
    pub(super) fn tcb_gauges(&self) -> Vec<Named> {
        let tcb = lock(&self.tcb);
        let Some(tcb) = tcb.as_ref().filter(|tcb| tcb.state != TcbState::Unknown) else {
            return Vec::new();
        };
        let help = "1 if Intel's current or coming TCB level demotes this platform";
        let needed = ("tcb_update_needed", help, tcb.needs_update().into());
        let help = "Unix time at which the policy is expected to stop admitting this platform";
        let deadline = tcb
            .deadline
            .map(|at| ("tcb_deadline_timestamp_seconds", help, at));
        [needed].into_iter().chain(deadline).collect()
    }
}
