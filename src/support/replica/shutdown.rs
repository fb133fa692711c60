//! The end of a shutdown, after the loop's last turn.

use crate::anchors::Stopping;
use synod_log::Log;
use synod_wire::Message;

/// The caller sends the announcements, and then calls [`Self::close`].
#[must_use]
pub struct Shutdown {
    /// Messages for all members.
    pub announcements: Vec<Message>,
    pub(crate) log: Log,
    pub(crate) anchors: Stopping,
}

impl Shutdown {
    /// Stops sending Raft requests, closes the log, and waits for the last anchor.
    pub async fn close(self) {
        self.log.claim(None);
        self.anchors.close(&self.log).await;
    }
}
