//! Prints and saves the measurements that `benches/campaign` reads.

use anyhow::{Context, Result};
use std::fs::File;
use std::io::Write;
use std::path::Path;

/// A folder for these lines, so that whoever has just run all tests need not run some of them again to read them.
const KEPT: &str = "SYNOD_FIGURES";

/// Says this line, and keeps it in the file of this name if somebody wants that.
pub fn figures(name: &str, line: &str) -> Result<()> {
    eprintln!("{line}");
    let Some(folder) = std::env::var_os(KEPT) else {
        return Ok(());
    };
    let path = Path::new(&folder).join(name);
    let file = File::options().create(true).append(true).open(&path);
    let mut file = file.with_context(|| format!("{KEPT}: {}", path.display()))?;
    Ok(writeln!(file, "{line}")?)
}
