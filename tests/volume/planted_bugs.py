#!/usr/bin/env python3
"""Plants bugs in a copy of the storage engine, turns on one at a time, and expects a test to fail."""

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[2]
MANIFEST = """
[workspace]
members = ["src/apps/volume"]
default-members = ["src/apps/volume"]
resolver = "3"
[profile.dev]
debug = false
debug-assertions = false
overflow-checks = true
[profile.dev.package]
"*" = { overflow-checks = false }
synod-volume = { opt-level = 2 }
chacha20 = { opt-level = 3 }
keccak = { opt-level = 3 }
poly1305 = { opt-level = 3 }
ring = { opt-level = 1 }
sha2 = { opt-level = 3 }
"""
SWITCH = """
static PLANTED: std::sync::LazyLock<Option<usize>> =
    std::sync::LazyLock::new(|| std::env::var("PLANTED_BUG").ok()?.parse().ok());
"""
SHORT_SEARCH = "faults_and_recoveries"
# Some bugs need far more seeds than the long tests run by default.
LONG_SEEDS = 512


class Bug(NamedTuple):
    """A Rust expression, its wrong replacement, and the test that must notice."""

    what: str
    file: str
    right: str
    wrong: str
    test: str = SHORT_SEARCH


BUGS = [
    Bug(
        "a commit does not name its staged records",
        "writer.rs",
        "Vec::from_iter(rest.iter().map(|(name, _)| name.clone()))",
        "Vec::new()",
        "a_commit_is_refused_while",
    ),
    Bug(
        "a takeover deletes the newest record",
        "follower.rs",
        "records_from(next)",
        "records_from(next - 1)",
    ),
    Bug("the collector ignores snapshots", "image.rs", "pack.first_use <= self.number", "false"),
    Bug(
        "the collector misses a snapshot's last packs",
        "image.rs",
        "self.number < it.checkpoint",
        "self.number + 1 < it.checkpoint",
    ),
    Bug(
        "the collector ignores the positions of backups",
        "catalog.rs",
        "retained.iter().filter(counts).any(|it| used.contains(it))",
        "false",
    ),
    Bug("the collector trusts an incomplete list of backups", "catalog.rs", "*complete_to >= until.position", "true"),
    Bug(
        "the collector takes unknown backups for none",
        "collector.rs",
        "ports.cluster.backups()?",
        "match ports.cluster.backups()? { Backups::Unknown => "
        "Backups::Positions { now: Position::MAX, complete_to: Position::MAX, retained: vec![] }, it => it }",
    ),
    Bug("a restored pack stays retired", "collector.rs", "!is_live", "!is_live || pack.retired.is_some()"),
    Bug("listed packs count as orphans", "collector.rs", "!known.contains(id)", "true"),
    Bug(
        "the collector forgets the leaves",
        "checkpoint.rs",
        "add(&mut live, self.image.leaves.iter().map(|it| &it.pointer))",
        "()",
    ),
    Bug(
        "packs are deleted before the commit",
        "upkeep.rs",
        "job.run(ports)?",
        "let new = job.run(ports)?; for it in &new.garbage.packs { ports.bucket.delete(ObjectId::Pack(it.id))?; } new",
        "nothing_is_deleted",
    ),
    Bug("deletes go on after a rollback", "upkeep.rs", "it.may_delete(&reading)", "true", "nothing_is_deleted"),
    Bug("holds are ignored", "catalog.rs", "elapsed_s < self.held_until_s", "false"),
    Bug("a decision holds nothing", "volume/decisions.rs", "self.metadata.decisions += 1", "()"),
    Bug("guard's clock ends a hold", "catalog.rs", "cluster_s.saturating_sub(cluster)", "u64::MAX", "both_clocks"),
    Bug("the cluster's clock ends a hold", "catalog.rs", "guard_s.saturating_sub(guard)", "u64::MAX", "both_clocks"),
    Bug("roots are never deleted", "collector.rs", "fate(it) == Fate::Delete", "false"),
    Bug("a snapshot loses its root", "collector.rs", "it.number == id.checkpoint", "false"),
    Bug("garbage goes at once", "catalog.rs", "elapsed_s - since_s >= garbage_s", "true", "a_copy_of_the_bucket"),
    Bug(
        "a root is stored again with other bytes",
        "upkeep.rs",
        "ports.bucket.read_root(root.id)?",
        "ports.bucket.store_root(root.id, [&root.bytes[..], &[0]].concat().into())?; Some(root.bytes.clone())",
    ),
    Bug(
        "a root is published before its commit",
        "checkpoint.rs",
        "self.store_manifest(&mut packer)?",
        "self.store_manifest(&mut packer)?; "
        "if let Some(it) = self.image.published.clone() { ports.bucket.store_root(it.id, it.bytes)?; }",
    ),
    Bug(
        "a drill shares the original's folder",
        "recovery/start.rs",
        "!may_stay || data.is_foreign(&settings)",
        "false",
    ),
    Bug(
        "a start keeps no root of what it replaces",
        "recovery/start.rs",
        "plan.survey.preserve(chosen, &*ports.bucket)?",
        "()",
    ),
    Bug(
        "a frozen copy keeps no root of what it replaces",
        "recovery/stall.rs",
        "survey.preserve(Some(writer.note().digest()), &*writer.ports().bucket)?",
        "()",
    ),
    Bug("another cluster's saved copy is deleted", "recovery/start.rs", "!saved.is_foreign(&settings)", "true"),
    Bug(
        "an accepted cold start skips the bucket",
        "recovery/plan.rs",
        "written != Some(self.reading.history)",
        "false",
    ),
    Bug(
        "a new counter skips the bucket",
        "recovery/survey.rs",
        "self.cluster.as_ref().is_none_or(|it| it.id.volume == root.id.volume)",
        "false",
    ),
    Bug("a start passes over unreadable roots", "recovery/plan.rs", "self.survey.has_unreadable_rival()", "false"),
    Bug(
        "an unreadable root blocks again",
        "lineage.rs",
        "self.unreadable.push(hash_name(root))",
        "()",
        "a_refused_root_is_given_up",
    ),
    Bug(
        "a forged name gives up a version",
        "volume/decisions.rs",
        "self.metadata.lineage.give_up_unreadable(*root)",
        "self.metadata.lineage.give_up(root.version)",
        "a_forged_name",
    ),
    Bug(
        "an accepted loss outlives a restore",
        "upkeep.rs",
        "volume.borrow_mut().forget_losses()",
        "()",
        "ends_an_accepted_loss",
    ),
    Bug("damaged data is offered first", "recovery/survey.rs", "!is_usable(it)", "is_usable(it)"),
    Bug(
        "older data is offered first", "recovery/survey.rs", "outdone.contains(&data.id)", "!outdone.contains(&data.id)"
    ),
    Bug(
        "a restore counts as a write",
        "lineage.rs",
        "self.same_files.insert(op, self.at(earlier).files().ops)",
        "self.same_files.insert(op, op.max(earlier))",
        "a_restore_ranks",
    ),
    Bug(
        "a start brings back files that were given up",
        "recovery/survey.rs",
        "theirs.covers(files)",
        "false",
        "a_restore_ranks",
    ),
    Bug(
        "a restore's operation precedes its root",
        "upkeep.rs",
        "volume.borrow_mut().withdraw_requests()",
        "()",
        "a_restore_that_crashes",
    ),
    Bug("what was given up is not recorded", "lineage.rs", "self.given_up.push(version)", "()"),
    Bug(
        "the retention is forgotten",
        "volume/decisions.rs",
        "self.settings.options.or(metadata.retention)",
        "self.settings.options",
    ),
    Bug("a loss keeps no snapshot", "volume/losses.rs", "self.request_snapshot()", "0", "an_accepted_loss"),
    Bug("the approval of a loss works twice", "volume/losses.rs", "self.metadata.decisions", "0", "an_accepted_loss"),
    Bug(
        "the scrub starts again",
        "volume.rs",
        "volume.image.catalog.scrub.clone()",
        "Default::default()",
        "the_scrub_resumes",
    ),
    Bug("a refused delete is forgotten", "upkeep.rs", "tried.filter(|_| !is_deleted)", "None", "refused_deletes"),
    Bug(
        "a stop does not wait for its root",
        "volume/checkpoints.rs",
        "state.is_requested || self.wants_publication()",
        "state.is_requested",
        "a_requested_checkpoint",
    ),
    Bug("a replaced copy asks the owner", "recovery/stall.rs", "found.run != own.run", "false", "a_frozen_copy_exits"),
    Bug(
        "a restored cluster's objects stay",
        "writer.rs",
        "others.chunks(REQUEST_OBJECTS_MAX)",
        "others[..0].chunks(1)",
        "the_objects_of_a_restored_cluster",
    ),
]


def copy_crates(workspace: Path) -> None:
    """Makes a workspace of the engine and of what its tests need."""
    for crate in ("apps/volume", "store/index", "store/kv", "log", "proof", "support/wire"):
        shutil.copytree(ROOT / "src" / crate, workspace / "src" / crate, dirs_exist_ok=True)
    shutil.copy(ROOT / "Cargo.lock", workspace)
    shutil.copy(ROOT / "rust-toolchain.toml", workspace)
    manifest = (ROOT / "Cargo.toml").read_text()
    shared = manifest[manifest.index("[workspace.package]") : manifest.index("[lints]")]
    (workspace / "Cargo.toml").write_text(MANIFEST + shared)


def plant(crate: Path) -> None:
    """Puts each bug behind a switch, so that one build has them all."""
    for number, bug in enumerate(BUGS):
        file = crate / bug.file
        pattern = r"\s*".join(map(re.escape, re.findall(r"\w+|\S", bug.right)))
        switched = f"(if *crate::PLANTED == Some({number}) {{ {bug.wrong} }} else {{ {bug.right} }})"
        source, count = re.subn(pattern, switched, file.read_text())
        if count != 1:
            sys.exit(f"{bug.file} no longer has `{bug.right}` exactly once. Update this script.")
        file.write_text(source)
    (crate / "lib.rs").write_text("#![allow(unused_parens)]\n" + (crate / "lib.rs").read_text() + SWITCH)


def build(workspace: Path) -> str:
    """Returns the path of the test program."""
    command = ["cargo", "test", "--offline", "--quiet", "--test", "volume", "--no-run"]
    command += ["--message-format", "json-render-diagnostics"]
    output = subprocess.run(command, cwd=workspace, check=True, stdout=subprocess.PIPE, text=True).stdout
    return next(str(it["executable"]) for it in map(json.loads, output.splitlines()) if it.get("executable"))


def failure(command: list[str], bug: int | None) -> str | None:
    """Returns the last seed and the message if a test fails."""
    variables = {**os.environ, "PLANTED_BUG": str(bug), "SYNOD_SEEDS": str(LONG_SEEDS)}
    result = subprocess.run(command, env=variables, check=False, capture_output=True, text=True)
    if result.returncode == 0:
        return None
    seeds = re.findall(r"^seed \d+$", result.stdout, flags=re.MULTILINE)
    messages = re.findall(r"panicked at .*\n(.*)", result.stdout)
    return ": ".join([*seeds[-1:], messages[0][:100]])


def check(program: str, number: int) -> bool:
    """Returns whether the bug is caught. The long search runs only if the short one misses it."""
    bug = BUGS[number]
    found = failure([program, "--include-ignored", bug.test], number)
    if found is None and bug.test == SHORT_SEARCH:
        found = failure([program, "--ignored", "many_seeds"], number)
    print(f"caught  {bug.what} ({found})" if found else f"MISSED  {bug.what}", flush=True)
    return found is not None


def main() -> int:
    with tempfile.TemporaryDirectory() as folder:
        workspace = Path(folder)
        copy_crates(workspace)
        plant(workspace / "src/apps/volume")
        program = build(workspace)
        if found := failure([program, "--include-ignored", "--skip", "without_anchors"], None):
            sys.exit(f"The tests fail without a planted bug ({found}).")
        results = [check(program, number) for number in range(len(BUGS))]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
