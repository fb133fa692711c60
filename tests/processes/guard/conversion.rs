//! A local directory becomes a volume only on request, and only from its latest copy.

use super::{APPEND, Instance, MISMATCH};
use crate::support::skipped;
use crate::support::up::Up;
use anyhow::Result;
use std::path::Path;

/// Creates each kind of entry that the digest covers, and a file with holes.
const FILL: &str = "mkdir -m 2750 sub; echo text >sub/file; ln sub/file hard; ln -s sub/file link; mkfifo pipe; \
                    : >empty; truncate -s 300K sparse; echo middle >>sparse; truncate -s 600K sparse";

pub(super) async fn only_the_latest_copy_becomes_a_volume(up: &Up) -> Result<()> {
    if !rustix::process::geteuid().is_root() || !Path::new("/dev/fuse").exists() {
        skipped("guard::conversion", "it needs root and /dev/fuse");
        return Ok(());
    }
    let local = Instance::new(up, 2, "converted")?;
    let empty = local.duplicate("empty")?;
    local.run(&format!("{FILL}; {APPEND}")).await?.with(0);
    let stale = local.duplicate("stale")?;
    local.run(APPEND).await?.with(0);
    let import = |it: &Instance| it.on_a_volume().with(&["--import", "."]);

    for unchanged in [&local, &empty] {
        let refused = unchanged.on_a_volume().run("true").await?;
        refused.with(MISMATCH).saying("--local").saying("--import");
    }
    let refused = import(&stale).run("true").await?;
    refused.with(MISMATCH).saying("older copy");
    let crashed = Instance::new(up, 2, "crashed")?;
    crashed.run("exit 1").await?.with(1);
    let refused = import(&crashed).run("true").await?;
    refused.with(MISMATCH).saying("stopped cleanly");
    // The refusals have left the local directory usable.
    local.run(APPEND).await?.with(0);

    import(&local).run("true").await?.with(0);
    let check = "cd ../empty && test $(wc -l <visits) = 3 && grep -q middle sparse && test -p pipe && test hard -ef link";
    empty.on_a_volume().run(check).await?.with(0);
    local.run(APPEND).await?.with(125).saying("Remove --local");
    Ok(())
}
