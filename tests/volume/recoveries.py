"""Recovery from a restored backup and from the loss of the cluster, and the upgrade of guard from the last release."""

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
        copy = choose(it, "discarded earlier", "--restore=bucket")
        assert (copy.folder / "file").read_bytes() == contents("later")


def guards_of_the_last_release_share_a_volume_and_replace_each_other() -> None:
    if "SYNOD_RELEASED" not in os.environ:
        tools.say("SKIPPED the upgrade of guards: set SYNOD_RELEASED to the program of the last release")
        return
    with lab() as new:
        old = shallow_copy(new)
        old.machines = new.machines.released(os.environ["SYNOD_RELEASED"])
        holder = old.mount(*EAGER)
        old.store(holder, "old", contents("old"))
        for name, it in (("new", new), ("back", old)):
            standby = it.start(["sh", "-c", "echo mounted; exec cat"], "--health=127.0.0.1:0", *EAGER)
            standby.says("standby")
            holder.stop()
            standby.says("mounted")
            it.store(standby, name, contents(name))
            holder = standby
        holder.stop()
        assert new.export() == {name: contents(name) for name in ("old", "new", "back")}


TESTS = [
    the_bucket_alone_gives_an_export_and_a_copy,
    unreadable_roots_stop_a_new_cluster_until_the_owner_signs,
    a_restored_backup_and_the_newer_files_both_outlast_the_collector,
    guards_of_the_last_release_share_a_volume_and_replace_each_other,
]
