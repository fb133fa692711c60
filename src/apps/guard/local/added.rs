//! Finds the files that were added to a directory after its digest was committed, such as SQLite's `-shm` and `-wal`.
//!
//! The counter holds no list of files. So guard leaves out the newest entries until the digest matches. Times only
//! guide the search, and the digest proves the result.

use super::digest::Tree;
use std::cmp::Reverse;
use std::path::Path;
use synod_client::Hash;

/// Every combination of this many of the newest files and directories is tried.
const COMBINED_MAX: usize = 8;
/// Beyond that, the newest files are left out in order, up to this many.
const FILES_MAX: usize = 64;
/// Entries that are hashed again for each kind of time.
const WORK_MAX: usize = 4_000_000;

pub(crate) fn find<'a>(tree: &'a Tree, key: &[u8; 32], committed: Hash) -> Option<Vec<&'a Path>> {
    let entries = tree.entries();
    let attempts = WORK_MAX.checked_div(entries.len())?;
    // A copy of the directory keeps only the time of modification, and a file that was moved in has only a new inode time.
    let mut added = [0, 1].into_iter().find_map(|kind: usize| {
        let mut newest: Vec<usize> = (0..entries.len()).collect();
        newest.sort_by_key(|index| Reverse(entries[*index].times_ns[kind]));
        let files = newest.iter().copied().filter(|it| !entries[*it].is_dir());
        let files: Vec<_> = files.take(FILES_MAX).collect();
        let mut guesses = vec![Vec::new()];
        for index in newest.into_iter().take(COMBINED_MAX) {
            for known in 0..guesses.len() {
                guesses.push([&guesses[known][..], &[index]].concat());
            }
        }
        guesses.extend((1..=files.len()).map(|count| files[..count].to_vec()));
        guesses.sort_by_key(Vec::len);
        let mut guesses = guesses.into_iter().take(attempts);
        guesses.find(|guess| tree.digest_without(key, guess) == committed)
    })?;
    added.sort_unstable();
    Some(added.iter().map(|index| &*entries[*index].path).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn additions_are_named_only_if_nothing_else_has_changed() {
        for (change, expected) in [
            ("touch db-shm db-wal", Some("db-shm db-wal")),
            ("touch db sub/new", Some("sub/new")),
            ("mkdir cache; touch cache/a cache/b", Some("cache")),
            ("touch a b c d e f g h i j", Some("a b c d e f g h i j")),
            ("touch db-wal; echo row >db", None),
            ("mv db moved", None),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let after = |script: &str| {
                let mut shell = std::process::Command::new("sh");
                let status = shell.args(["-ec", script]).current_dir(&dir).status();
                assert!(status.unwrap().success());
                Tree::read(dir.path()).unwrap()
            };
            let committed = after("mkdir sub; touch -d 2001-01-01 db $(seq 20)").digest(&[1; 32]);
            let tree = after(change);
            let expected = expected
                .map(|names| Vec::from_iter(names.split(' ').map(|name| dir.path().join(name))));
            let found = find(&tree, &[1; 32], committed);
            let found = found.map(|paths| Vec::from_iter(paths.into_iter().map(Path::to_owned)));
            assert_eq!(found, expected, "{change}");
        }
    }
}
