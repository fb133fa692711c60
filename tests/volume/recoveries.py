"""Recovery from a restored backup and from the loss of the cluster, and the upgrade of a volume from release 0.4.0."""

import os
import shutil
from copy import copy as shallow_copy
from pathlib import Path
from unittest import mock

from harness import guarded, tools
from harness.guarded import MISMATCH, NEEDS_APPROVAL
from harness.tools import OWNER, until
from lab import EAGER, Lab, approval, contents, lab

LINE = "Synod guard approval:"
ASKS = ["--no-wait", "--owner", OWNER]
COLLECTS = [*EAGER, "--keep-snapshots=1", "--keep-daily=0", "--keep-garbage=1s"]


def choose(it: Lab, text: str, *options: object) -> guarded.Copy:
    """Starts a copy with the approval of the first choice that has this text."""
    refused = it.start(["true"], *ASKS, *options).ends(NEEDS_APPROVAL)
    line = refused.says(LINE, refused.lines.index(refused.says(text)))
    return it.mount(*ASKS, *options, "--approval", guarded.sign(line))


def objects(bucket: Path) -> dict[Path, bytes]:
    return {it: it.read_bytes() for it in bucket.rglob("*") if it.is_file()}


def collect_garbage(it: Lab, copy: guarded.Copy) -> None:
    """Overwrites a file until the collector has deleted one of its packs."""
    first = it.store(copy, "churn", os.urandom(1 << 16))
    until("the collector", lambda: it.store(copy, "churn", os.urandom(1 << 16)) and not first.exists())


def the_bucket_alone_gives_an_export_and_a_copy() -> None:
    with lab() as it:
        copy, files = it.mount(*EAGER), {name: contents(name) for name in ("file", "last")}
        pack = it.store(copy, "file", files["file"])
        copy.stop()
        # Only the clean stop brings this file into the bucket.
        copy = it.mount("--snapshot-interval=24h")
        (copy.folder / "last").write_bytes(files["last"])
        copy.stop()
        original, before = it.bucket, objects(it.bucket)

        it.cluster.lose_disks()
        assert it.export("--from-bucket", original) == files
        it.start([], "--export", "--from-bucket", f"{original}-typo").ends(MISMATCH)
        assert not Path(f"{original}-typo").exists()
        pack.unlink()
        partial = it.start([], "--export", "--from-bucket", original).ends(MISMATCH).folder
        assert (partial / "last").read_bytes() == files["last"] and not (partial / "file").exists()
        pack.write_bytes(before[pack])

        # The owner first approves an empty directory by mistake.
        it.cluster.recover()
        choose(it, "EMPTY").stop()
        assert it.export() == {}
        choose(it, "2048 KiB", "--restore=bucket").stop()
        assert it.export() == files
        assert before.items() <= objects(original).items()

        before, it.bucket = objects(original), it.machines.empty("drill")
        choose(it, "2048 KiB", "--restore=bucket", "--from-bucket", original).stop()
        assert it.export() == files
        it.start([], "--delete", *approval(it.start([], "--delete", "--owner", OWNER))).ends(0)
        assert objects(original) == before
        assert not it.packs()


def unreadable_roots_stop_a_new_cluster_until_the_owner_signs() -> None:
    with lab() as it:
        it.start(["sh", "-c", "echo old >file"]).ends(0)
        (folder,) = it.bucket.glob("*/*/*")
        for root in folder.glob("roots/*"):
            root.write_bytes(b"damaged")
        it.bucket, moved = it.machines.empty("second"), folder.relative_to(it.bucket)
        # The counter "files" is taken, so this gives its roots to a new one.
        shutil.copytree(folder, it.bucket / moved.parts[0] / "new" / folder.name)

        def start(program: list[str], *options: object) -> guarded.Copy:
            return it.machines.start("new", program, "--bucket", it.bucket, "--timeout=3s", *options)

        assert f"{folder.name}/roots/" in start(["true"]).ends(NEEDS_APPROVAL).says("--owner")
        start(["true"], *approval(start(["true"], *ASKS))).ends(0)
        deletion = start([], "--delete", *approval(start([], "--delete", "--owner", OWNER))).ends(0)
        deletion.says(f"new/{folder.name}")


def a_restored_backup_and_the_newer_files_both_outlast_the_collector() -> None:
    with (
        tools.scratch("backups-") as backups,
        mock.patch.dict("os.environ", SYNOD_BACKUP_TO=str(backups)),
        lab() as it,
    ):
        copy = it.mount(*COLLECTS)
        it.store(copy, "file", contents("saved"))
        # A new leader finds no backup, and takes one. The next is due in an hour.
        until("the first backup", lambda: list(backups.rglob("*.backup")))[0].unlink()
        node = it.cluster.ports.index(it.cluster.leader()) + 1
        it.cluster.experiment(f"kill {node}")
        it.cluster.experiment(f"start {node}")
        backup = min(until("a backup", lambda: list(backups.rglob("*.backup"))))
        it.store(copy, "file", contents("later"))
        collect_garbage(it, copy)
        copy.kill()
        it.cluster.restore(backup)

        assert "the bucket's checkpoint" in it.start(["true"], *ASKS).ends(NEEDS_APPROVAL).says("signs this line")
        # The volume remembers its retention.
        copy = choose(it, "start from what the cluster has")
        assert (copy.folder / "file").read_bytes() == contents("saved")
        collect_garbage(it, copy)
        copy.stop()
        copy = choose(it, "given up earlier", "--restore=bucket")
        assert (copy.folder / "file").read_bytes() == contents("later")


def guards_of_release_0_4_0_are_replaced_one_after_the_other() -> None:
    if "SYNOD_RELEASED" not in os.environ:
        tools.say("SKIPPED the upgrade of guards: set SYNOD_RELEASED to the program of release 0.4.0")
        return
    with lab() as it:
        old = shallow_copy(it)
        old.machines = it.machines.released(os.environ["SYNOD_RELEASED"])
        holder = old.mount(*EAGER)
        old.store(holder, "old", contents("old"))
        root, number = until("the root", lambda: list(it.bucket.glob("*/*/*/root")))[0], old.snapshots()[-1]
        standby = it.start(["sh", "-c", "echo mounted; exec cat"], "--health=127.0.0.1:0", *EAGER)
        standby.says("standby")
        holder.stop()
        standby.says("mounted")
        it.store(standby, "new", contents("new"))
        until("the old root to be renamed", lambda: not root.exists())
        old.start(["true"]).ends(125)
        standby.stop()

        before = objects(it.bucket)
        old.start(["true"], "--no-wait").ends(125)
        old.start(["true"], *ASKS, "--restore=bucket").ends(MISMATCH)
        assert objects(it.bucket) == before
        assert it.export() == {name: contents(name) for name in ("old", "new")}
        assert it.export("--snapshot", number) == {"old": contents("old")}


TESTS = [
    the_bucket_alone_gives_an_export_and_a_copy,
    unreadable_roots_stop_a_new_cluster_until_the_owner_signs,
    a_restored_backup_and_the_newer_files_both_outlast_the_collector,
    guards_of_release_0_4_0_are_replaced_one_after_the_other,
]
