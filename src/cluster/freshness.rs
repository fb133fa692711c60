//! A ballot's deadline comes from the block time of the last view. A node that polls the chain rarely must therefore
//! refresh its view before it stands or signs.

use crate::Cluster;

impl Cluster {
    /// While the view is outdated, this node neither stands nor signs.
    pub fn set_view_outdated(&mut self, outdated: bool) {
        if std::mem::replace(&mut self.view_outdated, outdated) {
            self.extend_window();
        }
    }

    /// Whether an election or a hand-over is due and enough voters are reachable to decide it.
    pub fn expects_election(&self) -> bool {
        let Some(view) = &self.chain else {
            return false;
        };
        let due = self.leader_gone() || self.handed_to().is_some() || self.is_calling();
        let present = self.seated().filter(|m| self.is_present(m.token));
        due && !view.lacks_founders() && present.count() as u64 >= view.quorum()
    }
}
