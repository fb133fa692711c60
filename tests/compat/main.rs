//! The data of every release still opens, and the interfaces of the last release still exist. See README.md.
#![allow(unreachable_pub)] // a test program exports nothing
#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // tests are the outside world

mod data;
mod deploy;
mod protect;
mod surface;

mod support {
    pub(crate) use synod_testing::processes::*;

    pub(crate) const SYNOD: &str = env!("CARGO_BIN_EXE_synod");
}

use std::path::{Path, PathBuf};
use synod_testing::vectors;

/// The version and the commit of each release, from the table in docs/cluster/upgrade.md.
fn releases() -> Vec<(&'static str, &'static str)> {
    let release = |row: &'static str| {
        let (version, rest) = row.strip_prefix("| ")?.split_once(" | `")?;
        version
            .starts_with(char::is_numeric)
            .then_some((version, rest.split_once('`')?.0))
    };
    let rows = include_str!("../../docs/cluster/upgrade.md").lines();
    let releases = Vec::from_iter(rows.filter_map(release));
    assert!(releases.len() >= 4, "the table has only {releases:?}");
    releases
}

/// A file that describes a release, or `None` after saying that `test` is skipped.
fn released(test: &str, file: &str) -> Option<PathBuf> {
    vectors::shared("compat", "SYNOD_COMPAT", test, file)
}

/// A recording that is small enough to be committed.
fn recorded(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/compat")
        .join(name)
}

/// The contents of the archive's top directory.
fn extract(archive: &Path) -> anyhow::Result<tempfile::TempDir> {
    let dir = tempfile::tempdir()?;
    let mut tar = std::process::Command::new("tar");
    tar.args(["--strip-components=1", "-xzf"]).arg(archive);
    anyhow::ensure!(tar.current_dir(&dir).status()?.success(), "tar failed");
    Ok(dir)
}
