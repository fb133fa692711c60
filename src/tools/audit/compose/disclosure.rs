//! Checks an item that the owner of an application has disclosed against its measured hash.

use super::application::UNAUDITED;
use anyhow::{Context, Result};
use std::path::Path;
use synod_compose::files::{self, BYTES_MAX, Hashes};

/// Replaces the item's line in the audit's summary.
pub(super) fn check(path: &Path, hashes: &Hashes, summary: &mut [String]) -> Result<()> {
    let text = synod_input::text(&synod_command::files::read_file(
        path,
        2 * BYTES_MAX as u64,
    )?)?;
    let hash = files::hash(format!("{}\n", text.trim()));
    let found = hashes.iter().find(|it| *it.1 == hash);
    let (name, _) = found.context(
        "it has none of the measured hashes. Ask the owner for the item of this compose file",
    )?;
    for line in summary {
        if let Some(usage) = line.strip_prefix(&format!("{UNAUDITED:14}{name}: ")) {
            *line = format!(
                "{:14}{name}: {usage}. Read it in {}",
                "disclosed",
                path.display()
            );
        }
    }
    Ok(())
}
