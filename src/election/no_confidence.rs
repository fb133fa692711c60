//! Members that the log has caught lying or starving writes. Such a leader counts as gone, and gets no ballot.

use crate::{Cluster, view::View};
use std::collections::BTreeSet;
use synod_wire::Token;

impl Cluster {
    /// Replaces the members that may not lead. They still vote.
    pub fn set_distrusted(&mut self, members: BTreeSet<Token>) {
        self.view.distrusted = members;
    }
}

impl View {
    pub(crate) fn distrusts_leader(&self) -> bool {
        self.leader()
            .is_some_and(|it| self.distrusted.contains(&it))
    }
}
