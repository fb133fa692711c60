//! The lifetime of a mount.

use super::filesystem::Filesystem;
use super::queue::Served;
use super::reads::Reads;
use super::writes::Writes;
use fuser::BackgroundSession;
use std::io;
use std::path::Path;
use std::sync::Arc;

/// A mounted volume. Dropping it unmounts.
pub struct Mount {
    served: Arc<Served>,
    _session: BackgroundSession,
}

impl Mount {
    /// Serves the volume from new threads.
    pub fn new(dir: &Path, served: Arc<Served>) -> io::Result<Self> {
        let filesystem = Filesystem {
            served: served.clone(),
            reads: Reads::start(served.clone())?,
            writes: Writes::start(served.clone())?,
            dir: dir.canonicalize()?,
        };
        let session = crate::mount::mount(dir, filesystem)?;
        served.state(|it| it.notifier = Some(session.notifier()));
        Ok(Self {
            served,
            _session: session,
        })
    }
}

impl Drop for Mount {
    /// The notifier would keep the connection to the kernel open.
    fn drop(&mut self) {
        self.served.state(|it| it.notifier = None);
    }
}
