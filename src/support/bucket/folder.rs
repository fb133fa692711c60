//! Writes to a bucket's folder that may be unmounted, moved or deleted at any moment.

use bytes::Bytes;
use object_store::ObjectStoreExt as _;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd as _;

/// A folder that is reached through its file descriptor. A write by its name could create it again, or go to the file
/// system beneath its mount point.
pub(crate) struct OpenFolder {
    handle: File,
    /// For messages.
    name: String,
}

impl OpenFolder {
    pub(crate) fn new(path: &std::path::Path, must_have_entries: bool) -> io::Result<Self> {
        let open = || {
            let folder = Self {
                handle: File::open(path)?,
                name: path.display().to_string(),
            };
            let first = fs::read_dir(folder.path())?.next().transpose()?;
            io::Result::Ok((folder, first))
        };
        let problem = match open() {
            Ok((_, None)) if must_have_entries => "is empty".to_owned(),
            Ok((folder, _)) => return Ok(folder),
            Err(why) => format!("cannot be read: {why}"),
        };
        Err(io::Error::other(format!(
            "the folder {} {problem}. Mount it again. If its contents are lost, create it with any file in it",
            path.display()
        )))
    }

    fn path(&self) -> String {
        format!("/proc/self/fd/{}", self.handle.as_raw_fd())
    }

    /// Stores an object. It blocks, so that a cancelled caller cannot close the descriptor while it is in use.
    pub(crate) fn put(&self, name: &Path, bytes: Bytes) -> io::Result<()> {
        // In a deleted folder, `object_store` would retry such a name for ever.
        assert!(name.parts().count() > 1, "{name} is in no subfolder");
        let path = Path::from_iter(Path::from(self.path()).parts().chain(name.parts()));
        let store = LocalFileSystem::new().with_fsync(true);
        let put = store.put(&path, bytes.into());
        let stored = tokio::runtime::Handle::current().block_on(put).map(drop);
        stored.map_err(|why| io::Error::other(why.to_string().replace(&self.path(), &self.name)))
    }
}
