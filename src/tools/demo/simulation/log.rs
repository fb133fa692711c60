//! The log file of a supervised node. Each run appends to it, so the supervisor remembers where its own run starts and
//! never shows errors of an earlier run. The node rotates the file.

use anyhow::Context;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use synod_command::files::with_suffix;

/// No more of a log is looked at, from its end.
const END_MAX: u64 = 64 * 1024;

pub(crate) struct Log {
    path: PathBuf,
    /// This run starts at `begins` in the file with this inode.
    inode: u64,
    begins: u64,
}

impl Log {
    pub(crate) fn open(path: &Path) -> anyhow::Result<(Self, File)> {
        let shown = || path.display().to_string();
        let file = File::options().create(true).append(true).open(path);
        let file = file.with_context(shown)?;
        let metadata = file.metadata().with_context(shown)?;
        let (inode, begins) = (metadata.ino(), metadata.len());
        let path = path.to_owned();
        Ok((
            Self {
                path,
                inode,
                begins,
            },
            file,
        ))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// At most this many last lines of this run, indented under what stands before them.
    pub(crate) fn end(&self, lines_max: usize) -> String {
        let is_first = |path: &Path| path.metadata().is_ok_and(|file| file.ino() == self.inode);
        // without a log there is only the exit status to tell
        let read = |path: &Path| {
            end(path, if is_first(path) { self.begins } else { 0 }).unwrap_or_default()
        };
        let mut log = read(&self.path);
        if !is_first(&self.path) && (log.len() as u64) < END_MAX {
            log = [read(&with_suffix(&self.path, 1)), log].concat();
        }
        let text = String::from_utf8_lossy(&log);
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(lines_max)..].join("\n  ")
    }
}

/// The file's last bytes, of this run. If it is shorter than before, because somebody emptied it meanwhile, all is of this run.
fn end(path: &Path, begins: u64) -> std::io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    let begins = if begins <= length { begins } else { 0 };
    let begins = begins.max(length.saturating_sub(END_MAX));
    file.seek(SeekFrom::Start(begins))?;
    let mut log = Vec::new();
    // a process may be writing at this moment
    file.take(END_MAX).read_to_end(&mut log)?;
    Ok(log)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    #[test]
    fn log_tail_covers_only_this_run() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("node.log");
        std::fs::write(&path, "refused yesterday\n").expect("written");
        let (log, mut file) = Log::open(&path).expect("opened");
        assert_eq!(log.end(8), "");
        file.write_all(b"a\nb\nc\n").expect("written");
        assert_eq!(log.end(8), "a\n  b\n  c");
        assert_eq!(log.end(2), "b\n  c");
        std::fs::write(&path, "emptied\n").expect("written");
        assert_eq!(log.end(8), "emptied");
    }

    #[test]
    fn log_tail_spans_a_rotation() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("node.log");
        std::fs::write(&path, "old\n").expect("written");
        let (log, mut file) = Log::open(&path).expect("opened");
        file.write_all(b"a\n").expect("written");
        std::fs::rename(&path, with_suffix(&path, 1)).expect("renamed");
        std::fs::write(&path, "b\nc\nd\n").expect("written");
        assert_eq!(log.end(8), "a\n  b\n  c\n  d");
    }

    #[test]
    fn only_the_tail_of_a_long_log_is_read() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("node.log");
        let (log, mut file) = Log::open(&path).expect("opened");
        file.set_len(1 << 33).expect("longer than any memory");
        file.write_all(b"\nlast\n").expect("written");
        assert_eq!(log.end(1), "last");
        assert_eq!(end(&path, 0).expect("read").len() as u64, END_MAX);
        // what was written before this run is not read, however short this run's part is
        let (log, mut file) = Log::open(&path).expect("opened");
        file.write_all(b"mine\n").expect("written");
        assert_eq!(log.end(8), "mine");
    }
}
