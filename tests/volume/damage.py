"""A bucket that changes or loses packs, is the wrong one or refuses guard, and an import that is killed."""

import fcntl
import shutil
import signal
from pathlib import Path

from harness import guarded, seaweedfs
from harness.guarded import MISMATCH, UNAVAILABLE
from harness.tools import WAIT_S, until
from lab import EAGER, Lab, contents, health, lab, reader


def flip(data: bytes) -> bytes:
    middle = len(data) // 2
    return data[:middle] + bytes([data[middle] ^ 1]) + data[middle + 1 :]


def reads_wait(it: Lab, pack: Path, wrong: bytes | None, expected: dict[str, bytes]) -> None:
    """On a machine with an empty cache, the pack's file is unreadable until the pack returns."""
    good = pack.read_bytes()
    pack.unlink() if wrong is None else pack.write_bytes(wrong)
    export = it.start([], "--export").ends(MISMATCH).folder
    assert {path.name for path in export.iterdir()} == {"other", "last", "INCOMPLETE"}
    assert (export / "other").read_bytes() == expected["other"]
    assert pack.name in (export / "INCOMPLETE/list.txt").read_text()

    copy, fault = it.mount(), "missing" if wrong is None else "altered"
    waiting = reader(copy.folder / "file")
    health(copy, f"{pack.name}: {fault}")
    assert copy.metric(f'unreadable_pack{{pack="{pack.parent.name}/{pack.name}",reason="{fault}"}}') == 1
    assert (copy.folder / "other").read_bytes() == expected["other"]
    pack.write_bytes(good)
    assert waiting.communicate(timeout=WAIT_S) == (expected["file"], b"")
    copy.stop()


def altered_swapped_old_and_missing_packs_make_reads_wait() -> None:
    with lab() as it:
        copy = it.mount(*EAGER)
        old = it.store(copy, "file", contents("old"))
        yesterday = shutil.copytree(it.bucket, it.machines.root / "yesterday")
        pack, other = it.store(copy, "file", contents("new")), it.store(copy, "other", contents("other"))
        # The newest tree is in a pack of its own, so that the damage reaches a mounted directory.
        it.store(copy, "last", contents("last"))
        copy.stop()
        expected, good = it.export(), pack.read_bytes()
        assert expected["file"] == contents("new")

        for wrong in (flip(good), other.read_bytes(), old.read_bytes(), good[: len(good) // 2], None):
            reads_wait(it, pack, wrong, expected)
        today, it.bucket = it.bucket, yesterday
        it.start([], "--export").ends(MISMATCH).says("missing or damaged")
        it.start(["true"]).ends(MISMATCH).says("missing or damaged")
        it.bucket = today
        assert it.export() == expected, "the errors have done no harm"

        cached = list(copy.folder.glob(".synod/cache/*"))
        assert cached
        for path in cached:
            path.write_bytes(flip(path.read_bytes()))
        assert (it.mount(folder=copy.folder).folder / "file").read_bytes() == expected["file"]


def an_export_outlives_a_lost_pack_of_the_index() -> None:
    with lab() as it:
        plain, files = it.machines.empty("plain"), {str(n): contents(str(n), 1000) for n in range(500)}
        for name, data in files.items():
            (plain / name).write_bytes(data)
        it.start(["true"], "--import", plain).ends(0)
        # Only the pack with the files' contents is larger.
        leaves = sorted(it.packs(), key=lambda path: path.stat().st_size)[-2]
        it.start(["sh", "-c", "echo whole >new"]).ends(0)
        leaves.unlink()

        blocked = it.start(["true"], "--health=127.0.0.1:0")
        until("the reason", lambda: leaves.name in blocked.request("/health")[1])
        for source in ("--bucket", "--from-bucket"):
            export = it.machines.start("files", [], "--export", source, it.bucket).ends(MISMATCH).folder
            assert (export / "new").read_text() == "whole\n"
            assert leaves.name in (export / "INCOMPLETE/list.txt").read_text()
            saved = {path.read_bytes() for path in export.iterdir() if path.is_file() and path.name != "new"}
            assert saved and saved < set(files.values())
            assert leaves.name in blocked.request("/health")[1]


def the_scrub_repairs_packs_from_the_cache() -> None:
    with lab() as it:
        copy = it.mount(*EAGER)
        packs = [it.store(copy, name, contents(name)) for name in ("one", "two", "three")]
        first, missing, cut = sorted(packs)
        # The scrub compares the sizes of all packs, but reads only one each minute. It begins with the first that is
        # still needed, which may be any of these.
        altered = [path for path in it.packs() if path <= first]
        good = {path: path.read_bytes() for path in (missing, cut, *altered)}
        for path in altered:
            path.write_bytes(flip(good[path]))
        missing.unlink()
        cut.write_bytes(good[cut][:-1])
        until("the scrub", lambda: copy.metric("repaired_packs_total") == len(packs))
        repaired = [path for path in good if path.exists() and path.read_bytes() == good[path]]
        assert len(repaired) == len(packs) and {missing, cut} < set(repaired)
        assert copy.metric("lost_packs") == 0


def a_warm_cache_does_not_hide_a_wrong_bucket() -> None:
    with lab() as it:
        copy = it.mount(*EAGER)
        it.store(copy, "file", contents("file"))
        copy.stop()
        assert list(copy.folder.glob(".synod/cache/*"))

        right, it.bucket = it.bucket, it.machines.empty("mistyped")
        refused = it.start(["echo", "started"], folder=copy.folder).ends(MISMATCH)
        refused.says("--bucket")
        assert "started" not in refused.lines and not it.packs()
        it.bucket = right
        assert (it.mount(folder=copy.folder).folder / "file").read_bytes() == contents("file")


def wrong_credentials_give_a_clear_error() -> None:
    with seaweedfs.bucket() as bucket, lab() as it:

        def start(*variables: str) -> guarded.Copy:
            folder = it.machines.empty("credentials")
            guard = [*it.machines.command("credentials", folder), *bucket.flags, "--timeout", "10s"]
            return it.machines.spawn(["env", *variables, *guard, "--", "echo", "started"], folder)

        def is_refused() -> None:
            copy = start("SYNOD_GUARD_BUCKET_SECRET=wrong-secret").ends(UNAVAILABLE)
            assert "403" in copy.says("and its credentials")
            assert not any("wrong-secret" in line or line == "started" for line in copy.lines), copy.lines

        start("-u", "SYNOD_GUARD_BUCKET_SECRET").ends(125).says("SYNOD_GUARD_BUCKET_SECRET")
        is_refused()
        start().ends(0).says("started")
        is_refused()


def a_killed_import_must_be_repeated() -> None:
    with lab() as it:
        plain, files = it.machines.empty("plain"), {name: contents(name, 8 << 20) for name in ("a", "b", "c")}
        for name, data in files.items():
            (plain / name).write_bytes(data)
        # This file lease stops the import when it opens the file. The signal that announces it is ignored by default.
        with (plain / "c").open("rb") as file:
            fcntl.fcntl(file, fcntl.F_SETSIG, signal.SIGURG)
            fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)
            killed = it.start(["echo", "started"], "--import", plain)
            until("the import", lambda: fcntl.fcntl(file, fcntl.F_GETLEASE) != fcntl.F_WRLCK)
            killed.kill()

        refused = it.start(["echo", "started"], "--no-wait", folder=killed.folder).ends(MISMATCH)
        refused.says("--import")
        assert "started" not in killed.lines + refused.lines
        # Nothing of the first attempt may remain.
        (plain / "a").unlink()
        del files["a"]
        it.start(["true"], "--no-wait", "--import", plain, folder=killed.folder).ends(0)
        assert it.export() == files


def a_bucket_folder_is_neither_inside_the_volume_nor_created_twice() -> None:
    with lab() as it:
        folder = it.machines.empty("files")
        refused = it.machines.start("files", ["true"], "--bucket", folder / "bucket", folder=folder)
        refused.ends(125).says("inside --dir")
        copy = it.mount(*EAGER)
        it.store(copy, "before", contents("before"))
        away = it.bucket.rename(it.machines.root / "away")
        (copy.folder / "during").write_bytes(contents("during"))
        copy.says("Mount it again")
        assert not it.bucket.exists()
        away.rename(it.bucket)
        copy.stop()
        assert it.export() == {name: contents(name) for name in ("before", "during")}


TESTS = [
    a_bucket_folder_is_neither_inside_the_volume_nor_created_twice,
    altered_swapped_old_and_missing_packs_make_reads_wait,
    an_export_outlives_a_lost_pack_of_the_index,
    the_scrub_repairs_packs_from_the_cache,
    a_warm_cache_does_not_hide_a_wrong_bucket,
    wrong_credentials_give_a_clear_error,
    a_killed_import_must_be_repeated,
]
