//! The applications' requests for anchors. The leader decides which of them it pays for.

use super::{NamespaceCommand, Namespaces};
use crate::moment::Moment;
use synod_log::FeatureLevel;
use synod_wire::Address;

impl Namespaces {
    pub(super) fn request_anchor(&mut self, app: Option<Address>, index: u64, at: Moment) {
        let index = index.min(at.index);
        self.anchor_request = self.anchor_request.max(index);
        if let Some(app) = app.filter(|app| self.stores.get(app).is_some()) {
            self.change(app, |kv| {
                kv.0.anchor_request = kv.0.anchor_request.max(index)
            });
        }
    }

    /// The command with which an application requests an anchor. `None` if an earlier request covers this index.
    pub fn anchor_command(
        &self,
        level: FeatureLevel,
        app: Address,
        index: u64,
    ) -> Option<NamespaceCommand> {
        match self.stores.get(&app).filter(|_| level >= FeatureLevel::V5) {
            // Another application's request does not count, because that one may have used up its share.
            Some((kv, _)) => (kv.0.anchor_request < index)
                .then_some(NamespaceCommand::RequestAnchorFor(app, index)),
            None => (self.anchor_request < index).then_some(NamespaceCommand::RequestAnchor(index)),
        }
    }

    /// The highest log index for which an application has requested an anchor, or 0.
    pub fn anchor_request(&self) -> u64 {
        self.anchor_request
    }

    /// The same for each application that has a volume, or has made a request, unless the owner has removed it.
    pub fn anchor_requests(&self) -> Vec<(Address, u64)> {
        let stores = self
            .stores
            .iter()
            .filter(|(_, (kv, _))| kv.0.admission.as_ref().is_none_or(|it| it.is_admitted));
        let sharing =
            stores.filter(|(_, (kv, _))| kv.0.anchor_request > 0 || !kv.0.volumes.is_empty());
        sharing
            .map(|(app, (kv, _))| (*app, kv.0.anchor_request))
            .collect()
    }
}
