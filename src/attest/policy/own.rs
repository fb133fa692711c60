//! The rule `same_as_own`: a node admits peers that run what its own evidence shows.

use crate::checks::Reason;
use crate::parse::image::{Measured, prove};
use crate::parse::{COMPOSE_MAX, Evidence, VM_CONFIG_MAX, event_log, quote};
use crate::policy::Policy;
use crate::policy::config_id::Provider;
use sha2::{Digest, Sha256};

/// The software that a node's own evidence shows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Own {
    /// SHA-256 of its compose text.
    pub compose_hash: [u8; 32],
    /// Its app.
    pub app_id: [u8; 20],
    /// Its key provider's JSON.
    pub key_provider: String,
    /// Its firmware and image; RTMR0 is not pinned by it.
    pub measured: Measured,
}

impl Own {
    /// Reads a node's own evidence without verifying signatures. It must still be consistent: the event log replays to
    /// the quote, and the compose file is the measured one.
    pub fn of(evidence: &Evidence<'_>) -> Result<Self, Reason> {
        let quote = quote::parse(evidence.quote)?;
        let [_, rtmr1, rtmr2, rtmr3] = quote.rtmr;
        let replayed = event_log::replay_rtmr3(evidence.event_log)?;
        if replayed.digest != rtmr3 {
            return Err(Reason::Check("RTMR3"));
        }
        let identity = replayed.identity()?;
        let is_shown = |text: &str| {
            text.len() <= COMPOSE_MAX
                && <[u8; 32]>::from(Sha256::digest(text)) == identity.compose_hash
        };
        if !evidence.compose.is_none_or(is_shown) {
            return Err(Reason::Check("compose text"));
        }
        Ok(Self {
            compose_hash: identity.compose_hash,
            app_id: identity.app_id,
            key_provider: identity.key_provider,
            measured: Measured {
                mrtd: quote.mr_td,
                rtmr0: None,
                rtmr1,
                rtmr2,
            },
        })
    }
}

impl Policy {
    /// Adds the node's own software to the lists, if the policy sets `same_as_own`.
    pub fn with_own(mut self, own: &Own) -> Self {
        if self.same_as_own {
            self.compose_hashes.push(own.compose_hash);
            self.app_ids.push(own.app_id);
            self.key_providers.push(own.key_provider.clone());
            self.measurements.push(own.measured.clone());
        }
        self
    }

    /// With `same_as_own`, also allows this node's image as other hosts measure it: one image has two MRTDs, depending on
    /// the host's QEMU version. `own` is the node's own evidence.
    ///
    /// The host writes `vm_config`, and could list any firmware in a proof of its own making. So the proof counts only
    /// for the image hash that the KMS returned with the keys, which the guest measured into RTMR3. Without such a proof
    /// the policy is unchanged.
    #[must_use]
    pub fn with_own_image(mut self, own: &Evidence<'_>) -> Self {
        if self.same_as_own {
            for measured in own_image(own).unwrap_or_default() {
                if !self.measurements.contains(&measured) {
                    self.measurements.push(measured);
                }
            }
        }
        self
    }
}

fn own_image(evidence: &Evidence<'_>) -> Option<Vec<Measured>> {
    // This also checks that the event log replays to the quote's RTMR3.
    let own = Own::of(evidence).ok()?;
    Provider::parse(&own.key_provider)
        .ok()
        .filter(|provider| provider.kind == "kms")?;
    let events = event_log::replay_rtmr3(evidence.event_log).ok()?;
    let vm_config = evidence.vm_config.filter(|it| it.len() <= VM_CONFIG_MAX);
    let (_, image) = prove(vm_config, &[events.os_image_hash()?]).ok()?;
    let measurements = image.measurements();
    measurements.contains(&own.measured).then_some(measurements)
}
