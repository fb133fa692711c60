//! `node.log` and its rotation. The node is the only writer, and it rotates between two events, so no line is lost, split
//! or reordered. If standard error is that file too, as under `synod up`, it moves to the new file as well.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use synod_command::files::with_suffix;

/// The file is rotated before an event would take it beyond this size.
const FILE_BYTES_MAX: u64 = 16 << 20;
/// Old files are `node.log.1`, the newest, up to this number.
const OLD_FILES_MAX: u32 = 3;

pub(crate) struct LogFile {
    path: PathBuf,
    file: File,
    bytes_max: u64,
    is_stderr: bool,
}

/// Whether standard error goes to the file at this path.
pub(crate) fn is_stderr(path: &Path) -> bool {
    let (Ok(file), Ok(stderr)) = (rustix::fs::stat(path), rustix::fs::fstat(io::stderr())) else {
        return false;
    };
    (file.st_dev, file.st_ino) == (stderr.st_dev, stderr.st_ino)
}

fn append_to(path: &Path) -> io::Result<File> {
    File::options()
        .create(true)
        .append(true)
        .mode(0o600)
        .open(path)
}

fn rename_if_present(from: &Path, to: &Path) -> io::Result<()> {
    match fs::rename(from, to) {
        Err(why) if why.kind() == ErrorKind::NotFound => Ok(()),
        renamed => renamed,
    }
}

impl LogFile {
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        Ok(Self {
            path: path.to_owned(),
            file: append_to(path)?,
            bytes_max: FILE_BYTES_MAX,
            is_stderr: is_stderr(path),
        })
    }

    fn rotate(&mut self) -> io::Result<()> {
        let (old, new) = (
            |n| with_suffix(&self.path, n),
            with_suffix(&self.path, "new"),
        );
        // This is the step that fails on a full disk, so it comes before any file moves.
        let file = append_to(&new)?;
        // A rotation that was interrupted has moved the old files already.
        let current = self.file.metadata()?.ino();
        if fs::metadata(old(1)).is_ok_and(|newest| newest.ino() != current) {
            for n in (1..OLD_FILES_MAX).rev() {
                rename_if_present(&old(n), &old(n + 1))?;
            }
        }
        // With a link, readers find a file at the path at every moment. Not every file system has links.
        if fs::hard_link(&self.path, old(1)).is_err() {
            rename_if_present(&self.path, &old(1))?;
        }
        fs::rename(new, &self.path)?;
        self.file = file;
        if self.is_stderr {
            rustix::stdio::dup2_stderr(&self.file)?;
        }
        Ok(())
    }
}

/// Each write is one whole event.
impl Write for LogFile {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let len = self.file.metadata().map_or(0, |file| file.len());
        if len > 0 && len + event.len() as u64 > self.bytes_max {
            // After a failure the event goes to the current file, and the next event tries again.
            let _ = self.rotate();
        }
        self.file.write_all(event).map(|()| event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ops::Range;

    /// A log whose files hold ten lines each.
    fn open(path: &Path) -> LogFile {
        let bytes_max = lines(0..10).len() as u64;
        LogFile {
            bytes_max,
            ..LogFile::open(path).unwrap()
        }
    }

    fn lines(numbers: Range<u32>) -> String {
        numbers.map(|n| format!("{n:03}\n")).collect()
    }

    fn write(log: &mut LogFile, numbers: Range<u32>) {
        for n in numbers {
            log.write_all(lines(n..n + 1).as_bytes()).unwrap();
        }
    }

    /// All files, oldest first.
    fn read(path: &Path) -> String {
        let paths = (1..=9).rev().map(|n| with_suffix(path, n));
        let paths = paths.chain([path.to_owned()]);
        paths.flat_map(fs::read_to_string).collect()
    }

    #[test]
    fn only_the_oldest_file_is_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.log");
        write(&mut open(&path), 0..35);
        assert_eq!(read(&path), lines(0..35));
        write(&mut open(&path), 35..95);
        assert_eq!(read(&path), lines(60..95));
        assert_eq!(fs::read_to_string(&path).unwrap(), lines(90..95));
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 4);
    }

    #[test]
    fn a_failed_or_interrupted_rotation_loses_and_repeats_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.log");
        fs::create_dir(with_suffix(&path, "new")).unwrap();
        write(&mut open(&path), 0..25);
        assert_eq!(fs::read_to_string(&path).unwrap(), lines(0..25));
        fs::remove_dir(with_suffix(&path, "new")).unwrap();
        fs::hard_link(&path, with_suffix(&path, 1)).unwrap();
        write(&mut open(&path), 25..30);
        assert_eq!(read(&path), lines(0..30));
    }
}
