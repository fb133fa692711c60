"""Reads that wait for a pack, and writes that wait for a stuck bucket."""

import contextlib
import signal
import subprocess

from harness import guarded, seaweedfs, tools
from harness.guarded import FENCED, MISMATCH, UNAVAILABLE, Copy
from harness.tools import OWNER, until
from lab import EAGER, OTHER_KEY, contents, health, lab, reader
from proxy import Damage, proxy

HEALTH = "--health=127.0.0.1:0"
LINE = "Synod guard approval:"
NOT_COMMITTED = 124
IDLE = ["sh", "-c", "echo mounted; exec cat"]


def checkpoint(copy: Copy, name: str, data: bytes) -> None:
    """Writes at the start of a file, and waits until the bucket has it. The copy needs EAGER."""
    (copy.folder / name).touch()
    with (copy.folder / name).open("r+b") as file:
        file.write(data)
    # A remainder in the log would share its pack with the next file.
    until("a checkpoint", lambda: copy.metric("cluster_bytes") < min(len(data) / 2, 25_000))


def only_the_owner_lets_a_read_fail() -> None:
    with lab() as it:
        copy = it.mount(*EAGER)
        first, second, _ = (it.store(copy, name, contents(name)) for name in ("first", "second", "whole"))
        copy.stop()
        good = second.read_bytes()
        first.unlink()
        second.unlink()

        stubborn = it.start(["sh", "-c", "trap '' TERM; exec cksum first"], HEALTH, "--commit-timeout=2s")
        text = health(stubborn, first.name)
        assert "--export" in text and LINE not in text
        stubborn.process.terminate()
        stubborn.ends(NOT_COMMITTED)

        copy = it.mount("--owner", OWNER)
        failing = reader(copy.folder / "first")
        (line,) = (line for line in health(copy, LINE).splitlines() if LINE in line)
        assert first.name in line and second.name not in line
        copy.approve(guarded.sign(line, OTHER_KEY))
        copy.says("does not approve")
        # Neither a write nor a further loss voids the line.
        (copy.folder / "new").write_bytes((copy.folder / "whole").read_bytes())
        waiting = reader(copy.folder / "second")
        health(copy, second.name)
        assert failing.poll() is None

        copy.approve(guarded.sign(line))
        assert b"Input/output error" in failing.communicate(timeout=tools.WAIT_S)[1]
        until("a line for the other pack", lambda: first.name not in health(copy, LINE))
        second.write_bytes(good)
        assert waiting.communicate(timeout=tools.WAIT_S) == (contents("second"), b"")
        until("a healthy copy", lambda: copy.request("/health") == (200, "serving"))


def a_refused_pack_stops_only_its_own_reads() -> None:
    with seaweedfs.bucket() as bucket, proxy(bucket) as path, lab() as it:
        path.refused_methods = {"PUT"}
        it.machines.start("files", ["true"], *path.flags, "--timeout=5s").ends(UNAVAILABLE).says("403")
        path.refused_methods = set()
        copy, large = it.machines.mount("files", *path.flags, HEALTH, *EAGER), contents("large", 2 << 20)
        checkpoint(copy, "large", large)
        checkpoint(copy, "small", small := contents("small", 50_000))
        copy.stop()

        path.damage = Damage("refused", min_bytes=100_000)
        export = it.machines.start("files", [], "--export", *path.flags).ends(MISMATCH)
        assert (export.folder / "small").read_bytes() == small and not (export.folder / "large").exists()
        copy = it.machines.mount("files", *path.flags, HEALTH, *EAGER)
        # The write ends within a block, whose rest the checkpoint cannot read.
        checkpoint(copy, "large", large[:50_000])
        killed, *readers = (reader(copy.folder / "large") for _ in range(40))
        until("the reads", lambda: copy.metric("stalled_reads") == 1 + len(readers))
        assert "403" in health(copy, ": refused")
        assert (copy.folder / "small").read_bytes() == small
        killed.terminate()
        assert killed.wait(tools.WAIT_S) == -signal.SIGTERM
        path.damage = None
        assert all(each.communicate(timeout=tools.WAIT_S) == (large, b"") for each in readers)


def refused_objects_end_a_listing_and_a_restore() -> None:
    with seaweedfs.bucket() as bucket, proxy(bucket) as path, lab() as it:
        copy = it.machines.mount("files", *path.flags, HEALTH, *EAGER)
        for number in range(4):
            checkpoint(copy, "file", contents(str(number), 50_000))
        copy.stop()
        restore = [*path.flags, "--restore=bucket", "--owner", OWNER, "--timeout=3s"]

        path.refused_text = "/roots/"
        it.machines.start("files", ["true"], *restore).ends(MISMATCH).says("no readable checkpoint")
        path.refused_text = None
        path.damage = Damage("refused", min_bytes=1)
        it.machines.start("files", [], "--snapshots", *path.flags).ends(MISMATCH).says("keeps refusing")


def a_stuck_holder_hands_over_to_a_standby_with_a_bucket() -> None:
    with seaweedfs.bucket() as bucket, contextlib.ExitStack() as stack, lab() as it:
        paths = [stack.enter_context(proxy(bucket)) for _ in range(3)]
        holder = it.machines.mount("files", *paths[0].flags, HEALTH, *EAGER)
        checkpoint(holder, "file", contents("file"))
        unfit, fit = (it.machines.start("files", IDLE, *path.flags, HEALTH) for path in paths[1:])
        for path in paths:
            path.refused_methods = {"PUT", "DELETE"}
        (holder.folder / "logged").write_bytes(b"only in the log")
        until("a stuck upload", lambda: holder.metric("bucket_stuck_seconds"))
        status, text = holder.request("/health")
        assert status == 200 and "403" in text, "writes still work"
        tools.run(tools.synod_binary(), "guard", "health", holder.address())

        fill = ["dd", "if=/dev/urandom", f"of={holder.folder}/bulk", "bs=1M", "count=20"]
        writer = subprocess.Popen(fill, stderr=subprocess.DEVNULL)
        health(holder, "writes wait")
        for standby in (unfit, fit):
            standby.says("cannot take over")
        assert holder.metric("stalled_writes") and writer.poll() is None

        paths[2].refused_methods = {"DELETE"}
        holder.ends(FENCED)
        writer.wait(tools.WAIT_S)
        fit.says("mounted")
        assert unfit.request("/health") == (503, "standby")
        assert (fit.folder / "logged").read_bytes() == b"only in the log"
        assert (fit.folder / "file").read_bytes() == contents("file")
        checkpoint(fit, "more", contents("more"))
        assert sum(path.stat().st_size for path in holder.folder.glob(".synod/cache/*")) > len(contents("file"))


def a_copy_that_cannot_read_hands_over() -> None:
    """First a start that cannot read the index, and then a running copy that cannot read a file."""
    with seaweedfs.bucket() as bucket, contextlib.ExitStack() as stack, lab() as it:
        paths = [stack.enter_context(proxy(bucket)) for _ in range(3)]
        copy = it.machines.mount("files", *bucket.flags, HEALTH, *EAGER)
        checkpoint(copy, "file", contents("file"))
        copy.stop()

        paths[0].damage = Damage("refused", min_bytes=1)
        paths[1].damage = paths[2].damage = Damage("refused", min_bytes=100_000)
        starting = it.machines.start("files", IDLE, *paths[0].flags, HEALTH, "--timeout=10m")
        starting.says("the bucket has failed")
        holder = it.machines.start("files", IDLE, *paths[1].flags, HEALTH)
        starting.ends(FENCED)
        holder.says("mounted")

        waiting = reader(holder.folder / "file")
        standby = it.machines.start("files", IDLE, *paths[2].flags, HEALTH)
        standby.says("cannot take over")
        paths[2].damage = None
        holder.ends(FENCED)
        waiting.communicate(timeout=tools.WAIT_S)
        standby.says("mounted")
        assert (standby.folder / "file").read_bytes() == contents("file")


TESTS = [
    a_copy_that_cannot_read_hands_over,
    only_the_owner_lets_a_read_fail,
    a_refused_pack_stops_only_its_own_reads,
    refused_objects_end_a_listing_and_a_restore,
    a_stuck_holder_hands_over_to_a_standby_with_a_bucket,
]
