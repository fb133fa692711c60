#!/usr/bin/env python3
"""Plants one bug at a time in a copy of the storage engine, and expects its tests to fail."""

import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# What the bug does, its file, the right text, and the wrong one.
BUGS = [
    ("ignores snapshots", "image.rs", "pack.first_use <= self.number &&", "pack.first_use > u64::MAX - 1 &&"),
    ("misses a snapshot's own packs", "image.rs", "pack.first_use <= self.number", "pack.first_use < self.number"),
    (
        "ignores backups",
        "collector.rs",
        "|it| !self.is_in_backup(pack, it)",
        "|it| !self.is_in_backup(pack, it) || true",
    ),
    ("deletes while the backups are unknown", "collector.rs", "|| self.backups.is_none()", ""),
    (
        "lets a restored pack stay retired",
        "collector.rs",
        "if live.contains_key(number) =>",
        "if live.contains_key(number) && pack.retired.is_none() =>",
    ),
    ("deletes orphans at once", "collector.rs", "Some(now_s + ORPHAN_S)", "Some(now_s - ORPHAN_S)"),
    (
        "takes listed packs for orphans",
        "collector.rs",
        "listed.remove(&pack.id);",
        "listed.insert(pack.id, pack.bytes);",
    ),
    ("forgets the leaves", "checkpoint.rs", "add(&mut live, self.image.leaves.iter().map(|it| &it.pointer));", ""),
    (
        "deletes before the commit",
        "upkeep.rs",
        "let checkpoint = job.run(ports)?;",
        "let checkpoint = job.run(ports)?; for it in &checkpoint.given_up { ports.bucket.delete(it.id)?; }",
    ),
]


def passes(workspace: Path) -> bool:
    command = ["cargo", "test", "--offline", "--quiet", "--test", "volume"]
    subprocess.run([*command, "--no-run"], cwd=workspace, check=True, capture_output=True)
    # The long search runs only if the short tests miss the bug.
    runs = ([], ["--ignored", "many_seeds"])
    return all(
        subprocess.run([*command, "--", *it], cwd=workspace, check=False, capture_output=True).returncode == 0
        for it in runs
    )


def copy_crate(workspace: Path) -> None:
    """A workspace of this crate alone, so that each bug compiles nothing else."""
    for crate in ("src/volume", "src/index"):
        shutil.copytree(ROOT / crate, workspace / crate)
    shutil.copy(ROOT / "Cargo.lock", workspace)
    shutil.copy(ROOT / "rust-toolchain.toml", workspace)
    manifest = (ROOT / "Cargo.toml").read_text()
    shared = manifest[manifest.index("[workspace.package]") : manifest.index("[lints]")]
    shared = re.sub(r"^\[patch\..*?^(?=\[)", "", shared, flags=re.DOTALL | re.MULTILINE)
    head = '[workspace]\nmembers = ["src/volume"]\nresolver = "3"\n[profile.dev]\nopt-level = 1\ndebug = false\n'
    (workspace / "Cargo.toml").write_text(head + '[profile.dev.package."*"]\nopt-level = 3\n' + shared)


def main() -> int:
    missed = 0
    with tempfile.TemporaryDirectory() as folder:
        workspace = Path(folder)
        copy_crate(workspace)
        if not passes(workspace):
            sys.exit("The tests fail without a planted bug.")
        for what, name, right, wrong in BUGS:
            file = workspace / "src/volume" / name
            source = file.read_text()
            if source.count(right) != 1:
                sys.exit(f"{name} no longer has `{right}` exactly once. Update this script.")
            file.write_text(source.replace(right, wrong))
            is_missed = passes(workspace)
            file.write_text(source)
            missed += is_missed
            print(f"{'MISSED' if is_missed else 'caught'}  a collector that {what}", flush=True)
    return min(missed, 1)


if __name__ == "__main__":
    sys.exit(main())
