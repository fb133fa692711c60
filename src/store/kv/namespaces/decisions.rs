//! The contract owner's decisions, which override the quotas that the leader has configured.

use super::Namespaces;
use crate::admission::Admission;
use crate::error::Error;
use crate::machine::Kv;
use crate::quotas::QuotaDecision;
use synod_wire::Address;

/// A removed application keeps its quota, so that its history is not compacted to fit a smaller one.
fn set_quota(kv: &mut Kv, default_bytes: u64) {
    kv.0.quota_bytes = match kv.0.admission.as_deref() {
        Some(it) if it.is_admitted => it.quota_bytes.unwrap_or(default_bytes),
        Some(_) => kv.0.quota_bytes,
        None => default_bytes,
    };
}

/// A higher quota also disarms the alarm, because the owner cannot reach the namespace to do so.
fn set_quota_as_owner(kv: &mut Kv, default_bytes: u64) {
    let old_bytes = kv.quota_bytes();
    set_quota(kv, default_bytes);
    kv.0.alarm &= kv.quota_bytes() <= old_bytes;
}

impl Namespaces {
    /// The contract owner's latest decision about an application.
    pub fn admission(&self, app: Address) -> Option<&Admission> {
        self.get(app).0.admission.as_deref()
    }

    /// All such decisions, by app id.
    pub fn admissions(&self) -> impl Iterator<Item = (Address, &Admission)> {
        self.stores
            .iter()
            .filter_map(|(app, (kv, _))| Some((*app, kv.0.admission.as_deref()?)))
    }

    /// The contract owner's latest decision about the cluster's quotas.
    pub fn quota_decision(&self) -> Option<&QuotaDecision> {
        self.quota_decision.as_deref()
    }

    /// The leader may have sent them before it applied the owner's decision.
    pub(super) fn set_configured_quotas(&mut self, app_bytes: u64, all_apps_bytes: u64) {
        if self.quota_decision.is_none() {
            self.quota_bytes = all_apps_bytes;
            self.change_all(|kv| set_quota(kv, app_bytes));
        }
    }

    pub(super) fn decide_quotas(&mut self, decision: QuotaDecision) -> Result<(), Error> {
        if !decision.follows(self.quota_decision()) {
            return Err(Error::DecisionOutOfOrder);
        }
        self.quota_bytes = decision.all_apps_bytes;
        self.change_all(|kv| set_quota_as_owner(kv, decision.app_bytes));
        self.quota_decision = Some(decision.into());
        Ok(())
    }

    pub(super) fn decide(
        &mut self,
        app: Address,
        admission: Admission,
        kms: Option<String>,
    ) -> Result<(), Error> {
        let admission = Admission { kms, ..admission };
        if !admission.follows(self.admission(app)) {
            return Err(Error::DecisionOutOfOrder);
        }
        if self.has_no_room_for(app) {
            return Err(Error::TooManyNamespaces);
        }
        let default_bytes = self.app_quota_bytes();
        self.change(app, |kv| {
            kv.0.admission = Some(admission.into());
            set_quota_as_owner(kv, default_bytes);
        });
        Ok(())
    }
}
