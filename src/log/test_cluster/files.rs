//! Copies a node's directory, even while the node runs.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;
use std::{fs, io};
use tempfile::TempDir;

const ATTEMPTS_MAX: usize = 100;

/// Returns the files as they were at one moment, by reading them until two reads agree. A single read could combine a
/// database's old header with its truncated pages, which no crash leaves behind.
pub fn copy(from: &Path) -> TempDir {
    let read_twice = |_| read(from).filter(|first| read(from).as_ref() == Some(first));
    let files = (0..ATTEMPTS_MAX).find_map(read_twice);
    let to = TempDir::new().unwrap();
    for (name, bytes) in files.expect("the node stops writing") {
        fs::write(to.path().join(name), bytes).unwrap();
    }
    to
}

/// Returns `None` if the node removes a file meanwhile.
fn read(dir: &Path) -> Option<BTreeMap<OsString, Vec<u8>>> {
    let files = fs::read_dir(dir).unwrap().map(Result::unwrap);
    files
        .map(|file| match fs::read(file.path()) {
            Err(why) if why.kind() == io::ErrorKind::NotFound => None,
            bytes => Some((file.file_name(), bytes.unwrap())),
        })
        .collect()
}
